/* In place of GCC's header, which other compilers lack. libdqlite includes it; member/older_glibc.c has the functions. */
struct backtrace_state;
struct backtrace_state *backtrace_create_state(const char *program, int is_threaded, void *on_error, void *data);
void backtrace_print(struct backtrace_state *state, int skip, void *stream);
