/* Tells whether a TCP peer on this machine belongs to the member's account, for a member that has no logins.
 *
 * TCP has no SO_PEERCRED. But the other end of a loopback connection is a socket of the same kernel, and sock_diag(7) reports
 * its owner to anybody who knows its addresses.
 */
#include "engine.h"
#include "server.h"

#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

enum { LOOPBACK_DEVICE = 1 }; /* its index in each network namespace */

union endpoint {
	struct sockaddr any;
	struct sockaddr_in v4;
	struct sockaddr_in6 v6;
};

/* Set before the member listens. */
static bool is_restricted;
static uid_t owner;
static uid_t doubted = (uid_t)-1; /* in a user namespace, the id of all accounts that it does not map */
static int kernel = -1; /* stays open, so that a shortage of descriptors admits nobody */

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER; /* the stub server asks from its own threads */
static bool has_warned;

void member_restrict_accounts(unsigned uid)
{
	is_restricted = true;
	owner = uid;
	if (kernel < 0) {
		kernel = socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, NETLINK_SOCK_DIAG);
	}
}

void member_doubt_account(unsigned uid)
{
	doubted = uid;
}

/* The signal 0 is not sent, but the kernel compares the real accounts for it. */
bool is_root_or(unsigned account, unsigned uid, int pid)
{
	return (uid == 0 || uid == account) && (uid != doubted || (pid > 0 && kill(pid, 0) == 0));
}

static void describe(const union endpoint *end, __be16 *port, __be32 *host)
{
	if (end->any.sa_family == AF_INET) {
		*port = end->v4.sin_port;
		memcpy(host, &end->v4.sin_addr, sizeof end->v4.sin_addr);
	} else { /* the kernel also understands IPv4 addresses that are mapped to IPv6 */
		*port = end->v6.sin6_port;
		memcpy(host, &end->v6.sin6_addr, sizeof end->v6.sin6_addr);
	}
}

/* Find the socket at `local` that is connected to `remote`, or else the one that listens at `local`. */
static bool find_socket(const union endpoint *local, const union endpoint *remote, struct inet_diag_msg *found)
{
	struct {
		struct nlmsghdr header;
		struct inet_diag_req_v2 body;
	} request = {
		.header = { .nlmsg_len = sizeof request, .nlmsg_type = SOCK_DIAG_BY_FAMILY, .nlmsg_flags = NLM_F_REQUEST },
		.body = { .sdiag_family = (__u8)local->any.sa_family, .sdiag_protocol = IPPROTO_TCP,
			  .id = { .idiag_if = LOOPBACK_DEVICE, .idiag_cookie = { INET_DIAG_NOCOOKIE, INET_DIAG_NOCOOKIE } } },
	};
	struct {
		struct nlmsghdr header;
		struct inet_diag_msg body;
	} response;
	describe(local, &request.body.id.idiag_sport, request.body.id.idiag_src);
	describe(remote, &request.body.id.idiag_dport, request.body.id.idiag_dst);

	/* The kernel answers during send(). recv() drops the attributes that follow the body. */
	if (send(kernel, &request, sizeof request, 0) < 0 || recv(kernel, &response, sizeof response, 0) != (ssize_t)sizeof response ||
	    response.header.nlmsg_type != SOCK_DIAG_BY_FAMILY) {
		return false;
	}
	*found = response.body;
	return true;
}

static bool is_own(const union endpoint *here, const union endpoint *there)
{
	struct inet_diag_msg found;
	if (find_socket(there, here, &found)) {
		/* A listener has no remote port. A closed socket has no inode, and is reported as root's. */
		bool is_peer = found.id.idiag_dport != 0 && found.idiag_inode != 0;
		return is_peer && is_root_or(owner, found.idiag_uid, 0);
	}

	/* The error for a socket that is gone is also that of a kernel without sock_diag for TCP. Only the latter misses our end. */
	if (find_socket(here, there, &found)) {
		return false;
	}
	if (!has_warned) {
		has_warned = true;
		fprintf(stderr, "<30>the kernel does not tell which account connects (sock_diag), so all users of this machine can read"
			" and change all data; give the member a secret\n");
	}
	return true;
}

int member_serves_account(int socket)
{
	union endpoint here, there;
	socklen_t here_size = sizeof here, there_size = sizeof there;
	if (!is_restricted) {
		return true;
	}
	if (getsockname(socket, &here.any, &here_size) != 0 || getpeername(socket, &there.any, &there_size) != 0) {
		return false;
	}
	pthread_mutex_lock(&lock);
	bool serves = is_own(&here, &there);
	pthread_mutex_unlock(&lock);
	return serves;
}
