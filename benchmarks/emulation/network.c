/* Usage: network SHARED FROM TO FROM TO FROM TO
 *
 * Forwards three ports of the loopback interface, each through a link with a latency and a bandwidth.
 * The program ends with its standard input.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "shared.h"

enum { MAX_SOCKETS = 4096, MAX_EVENTS = 64 };
enum direction { TO_SERVER, TO_CLIENT };

/* Seconds until a full socket is tried again. */
static const double RETRY_DELAY = 0.0005;

struct packet {
	struct packet *next;
	double due;
	ssize_t size; /* 0: the end of the stream */
	ssize_t sent;
	char bytes[];
};

/* By descriptor. The queue has what was read from this socket, and is on its way to `peer`. */
static struct endpoint {
	int target_port; /* only for a listener */
	int peer;
	int link;
	enum direction direction;
	struct packet *first;
	struct packet *last;
} endpoints[MAX_SOCKETS];

static int highest_fd;
static int epoll;

static struct sockaddr_in loopback(int port)
{
	return (struct sockaddr_in){ .sin_family = AF_INET, .sin_port = htons(port), .sin_addr = { htonl(INADDR_LOOPBACK) } };
}

static void enable(int fd, int level, int option)
{
	int on = 1;
	setsockopt(fd, level, option, &on, sizeof on);
}

static void watch(int fd, struct endpoint endpoint)
{
	struct epoll_event event = { .events = EPOLLIN, .data.fd = fd };
	if (fd >= MAX_SOCKETS || epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &event) != 0) {
		errx(1, "cannot watch descriptor %d", fd);
	}
	endpoints[fd] = endpoint;
	highest_fd = MAX(highest_fd, fd);
}

static void listen_on(int port, int target_port, int link)
{
	struct sockaddr_in address = loopback(port);
	int fd = socket(AF_INET, SOCK_STREAM, 0);

	enable(fd, SOL_SOCKET, SO_REUSEADDR);
	if (bind(fd, (struct sockaddr *)&address, sizeof address) != 0 || listen(fd, SOMAXCONN) != 0) {
		err(1, "cannot listen on port %d", port);
	}
	watch(fd, (struct endpoint){ .target_port = target_port, .link = link });
}

static void accept_client(int listener)
{
	struct sockaddr_in address = loopback(endpoints[listener].target_port);
	int link = endpoints[listener].link;
	int client = accept(listener, NULL, NULL);
	int server = socket(AF_INET, SOCK_STREAM, 0);

	if (client < 0 || connect(server, (struct sockaddr *)&address, sizeof address) != 0) {
		close(client);
		close(server);
		return;
	}

	enable(client, IPPROTO_TCP, TCP_NODELAY);
	enable(server, IPPROTO_TCP, TCP_NODELAY);
	watch(client, (struct endpoint){ .peer = server, .link = link, .direction = TO_SERVER });
	watch(server, (struct endpoint){ .peer = client, .link = link, .direction = TO_CLIENT });
}

static void enqueue(struct endpoint *from, const char *bytes, ssize_t size, double due)
{
	struct packet *packet = malloc(sizeof *packet + size);
	if (packet == NULL) {
		err(1, "cannot queue a packet");
	}
	*packet = (struct packet){ .due = due, .size = size };
	memcpy(packet->bytes, bytes, size);

	if (from->first == NULL) {
		from->first = packet;
	} else {
		from->last->next = packet;
	}
	from->last = packet;
}

static void dequeue(struct endpoint *from)
{
	struct packet *packet = from->first;
	from->first = packet->next;
	free(packet);
}

static void disconnect(int fd)
{
	while (endpoints[fd].first != NULL) {
		dequeue(&endpoints[fd]);
	}
	close(fd);
}

static void receive(int fd)
{
	static char buffer[64 << 10];
	static double busy_until[LINKS][2];
	struct endpoint *from = &endpoints[fd];

	ssize_t size = recv(fd, buffer, sizeof buffer, MSG_DONTWAIT);
	if (size < 0 && errno == EAGAIN) {
		return;
	}
	if (size <= 0) {
		size = 0;
		epoll_ctl(epoll, EPOLL_CTL_DEL, fd, NULL);
	}
	shared->link_bytes[from->link] += size;

	/* All connections of a link share its bandwidth in each direction. */
	double time = now();
	double *busy = &busy_until[from->link][from->direction];
	*busy = MAX(*busy, time) + seconds_for(size, shared->link_bytes_per_second);
	enqueue(from, buffer, size, *busy + shared->round_trip / 2);
}

static void send_first_packet(int fd)
{
	struct endpoint *from = &endpoints[fd];
	struct packet *packet = from->first;

	ssize_t sent = send(from->peer, packet->bytes + packet->sent, packet->size - packet->sent, MSG_DONTWAIT | MSG_NOSIGNAL);
	if (sent < 0 && errno == EAGAIN) {
		packet->due = now() + RETRY_DELAY;
	} else if (sent <= 0) {
		disconnect(from->peer);
		disconnect(fd);
	} else {
		packet->sent += sent;
		if (packet->sent == packet->size) {
			dequeue(from);
		}
	}
}

/* Returns when the next packet is due. */
static double send_due_packets(void)
{
	double time = now();
	double next = time + 1;

	for (int fd = 0; fd <= highest_fd; fd++) {
		const struct endpoint *from = &endpoints[fd];
		while (from->first != NULL && from->first->due <= time) {
			send_first_packet(fd);
		}
		if (from->first != NULL) {
			next = MIN(next, from->first->due);
		}
	}
	return next;
}

int main(int argc, char **argv)
{
	if (argc != 2 + 2 * LINKS) {
		errx(2, "usage: network SHARED FROM TO FROM TO FROM TO");
	}
	set_up(argv[1]);

	epoll = epoll_create1(0);
	watch(STDIN_FILENO, (struct endpoint){ 0 });
	for (int link = 0; link < LINKS; link++) {
		listen_on(atoi(argv[2 + 2 * link]), atoi(argv[3 + 2 * link]), link);
	}
	report_ready();

	for (;;) {
		struct epoll_event events[MAX_EVENTS];
		struct timespec timeout = time_until(send_due_packets());

		/* epoll_wait counts in whole milliseconds. Not every C library wraps its successor. */
		int count = syscall(SYS_epoll_pwait2, epoll, events, MAX_EVENTS, &timeout, NULL, 0);
		if (count < 0 && errno != EINTR) {
			err(1, "epoll_pwait2, which needs Linux 5.11");
		}

		for (int i = 0; i < count; i++) {
			int fd = events[i].data.fd;
			if (fd == STDIN_FILENO) {
				return 0;
			}
			if (endpoints[fd].target_port != 0) {
				accept_client(fd);
			} else {
				receive(fd);
			}
		}
	}
}
