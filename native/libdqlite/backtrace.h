/* In place of GCC's header, which other compilers lack. libdqlite includes it to print its stack when it aborts; here it prints nothing. */
struct backtrace_state;
#define backtrace_create_state(...) ((struct backtrace_state *)0)
#define backtrace_print(...) ((void)0)
