/* Only for builds with DQLITE_ENGINE: names that Debian's static libraries take from a newer glibc than this system may have.
 *
 * The libraries were compiled for programs, which can read the C library's variables directly. A shared
 * object cannot, so it needs variables of its own. Only this module uses the names that are defined here.
 */
#define _GNU_SOURCE /* RTLD_DEFAULT */
#include <dlfcn.h>
#include <stdarg.h>
#include <stddef.h>

/* Not from the C library's headers: they declare some with other types, and from glibc 2.38 on they make strtol() another
 * name of __isoc23_strtol(), which would call itself.
 */
long strtol(const char *text, char **end, int base);
unsigned long long strtoull(const char *text, char **end, int base);
int vsscanf(const char *text, const char *format, va_list arguments);
int vfscanf(void *stream, const char *format, va_list arguments);
void *stderr;
char **environ;
const unsigned char in6addr_any[16];

__attribute__((constructor)) static void take_over_variables(void)
{
	stderr = *(void **)dlsym(RTLD_DEFAULT, "stderr");
	environ = *(char ***)dlsym(RTLD_DEFAULT, "environ");
}

long __isoc23_strtol(const char *text, char **end, int base)
{
	return strtol(text, end, base);
}

unsigned long long __isoc23_strtoull(const char *text, char **end, int base)
{
	return strtoull(text, end, base);
}

int __isoc23_sscanf(const char *text, const char *format, ...)
{
	va_list arguments;
	va_start(arguments, format);
	int count = vsscanf(text, format, arguments);
	va_end(arguments);
	return count;
}

int __isoc23_fscanf(void *stream, const char *format, ...)
{
	va_list arguments;
	va_start(arguments, format);
	int count = vfscanf(stream, format, arguments);
	va_end(arguments);
	return count;
}

/* libdqlite calls these to print its stack when it aborts. Here they print nothing. */
void *backtrace_create_state(const char *program, int is_threaded, void *on_error, void *data)
{
	(void)program, (void)is_threaded, (void)on_error, (void)data;
	return NULL;
}

void backtrace_print(void *state, int skip, void *stream)
{
	(void)state, (void)skip, (void)stream;
}
