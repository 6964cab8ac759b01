/* Calls the OpenSSL that Python's module `ssl` has loaded, so that the event loop does not need the interpreter's lock. */
#define _GNU_SOURCE /* RTLD_DEFAULT */
#include "member.h"

#include <dlfcn.h>

enum { WANT_READ = 2, ZERO_RETURN = 6 }; /* of SSL_get_error() */

/* These are the same in all releases since 1.0, so no header is needed. */
static struct {
	int (*SSL_read)(void *ssl, void *to, int room);
	int (*SSL_write)(void *ssl, const void *from, int size);
	int (*SSL_shutdown)(void *ssl);
	int (*SSL_get_error)(const void *ssl, int result);
	void *(*SSL_get_rbio)(const void *ssl);
	void *(*SSL_get_wbio)(const void *ssl);
	int (*BIO_read)(void *bio, void *to, int room);
	int (*BIO_write)(void *bio, const void *from, int size);
	size_t (*BIO_ctrl_pending)(void *bio);
	void (*ERR_clear_error)(void);
} openssl;

/* NULL also if the process has another function of this name, which the module may be using. */
static void *find(void *library, const char *name)
{
	void *own = dlsym(library, name), *global = dlsym(RTLD_DEFAULT, name);
	return global == NULL || global == own ? own : NULL;
}

int member_find_openssl(const char *module)
{
	void *library = dlopen(module, RTLD_LAZY | RTLD_NOLOAD);
#define FIND(name) (openssl.name = (__typeof__(openssl.name))find(library, #name))
	return library != NULL && FIND(SSL_read) && FIND(SSL_write) && FIND(SSL_shutdown) && FIND(SSL_get_error) &&
	       FIND(SSL_get_rbio) && FIND(SSL_get_wbio) && FIND(BIO_read) && FIND(BIO_write) && FIND(BIO_ctrl_pending) &&
	       FIND(ERR_clear_error);
}

static int decrypt(struct member_peer *peer, const char *from, int size, char *to, int room)
{
	void *incoming = openssl.SSL_get_rbio(peer->ssl);
	int count = 0, got = 1;
	openssl.ERR_clear_error(); /* SSL_get_error() would take an older error of this thread for ours */
	if (openssl.BIO_write(incoming, from, size) != size) {
		return -1;
	}
	while (openssl.BIO_ctrl_pending(incoming) > 0 && (got = openssl.SSL_read(peer->ssl, to + count, room - count)) > 0) {
		count += got;
	}
	int error = got > 0 ? WANT_READ : openssl.SSL_get_error(peer->ssl, got);
	peer->has_ended = error == ZERO_RETURN;
	bool wants_answer = openssl.BIO_ctrl_pending(openssl.SSL_get_wbio(peer->ssl)) > 0;
	return (error == WANT_READ || error == ZERO_RETURN) && !wants_answer ? count : -1;
}

int member_convert_directly(struct member_peer *peer, int step, const char *from, int size, char *to, int room)
{
	int count = -1;
	if (step == MEMBER_UNSEAL) {
		count = decrypt(peer, from, size, to, room);
	} else if (step == MEMBER_SEAL ? openssl.SSL_write(peer->ssl, from, size) == size : openssl.SSL_shutdown(peer->ssl) >= 0) {
		count = openssl.BIO_read(openssl.SSL_get_wbio(peer->ssl), to, room);
	}
	if (count < 0) {
		openssl.ERR_clear_error(); /* Python may use this thread next */
	}
	return count;
}
