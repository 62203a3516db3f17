// Sockets and timers that the relay and the load generator share.

#define _GNU_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define EVENTS 256
#define READ_BYTES (256 * 1024)
#define SECOND_NS 1000000000
#define NEVER INT64_MAX

static void require(int holds, const char *what) {
    if (holds) return;
    fprintf(stderr, "%s (%s)\n", what, strerror(errno));
    exit(1);
}

static void *allocated(size_t size) {
    void *memory = malloc(size);
    require(memory != NULL, "malloc");
    return memory;
}

static int64_t now_ns(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (int64_t)time.tv_sec * SECOND_NS + time.tv_nsec;
}

static void send_at_once(int socket) {
    setsockopt(socket, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
}

// Returns a blocking socket, or -1 if nobody listens.
static int connected_to(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int result = socket(AF_INET, SOCK_STREAM, 0);
    require(result >= 0, "socket");
    send_at_once(result);
    if (connect(result, (struct sockaddr *)&address, sizeof address) == 0) return result;
    close(result);
    return -1;
}

// By default, the kernel may end each wait 50 microseconds late.
static int precise_poller(void) {
    prctl(PR_SET_TIMERSLACK, 1);
    return epoll_create1(0);
}

static int poll_until(int poller, struct epoll_event *events, int64_t wake_ns) {
    int64_t left_ns = wake_ns - now_ns();
    if (left_ns < 0) left_ns = 0;
    struct timespec left = {left_ns / SECOND_NS, left_ns % SECOND_NS};
    int ready = epoll_pwait2(poller, events, EVENTS, wake_ns == NEVER ? NULL : &left, NULL);
    require(ready >= 0 || errno == EINTR, "epoll_pwait2");
    return ready;
}
