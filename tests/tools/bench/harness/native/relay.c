// Forwards connections on 127.0.0.1, and delays every byte as a network would.
//
//     relay ONE_WAY_MICROSECONDS DESCRIPTOR:PORT ...
//
// Each DESCRIPTOR is an inherited listening socket, whose connections go to PORT. It is meant for
// a few connections, because every pass looks at all of them. Bandwidth is not limited.

#include "loopback.h"

#define RETRY_NS 100000  // after a receiver's buffer was full

// What one read returned. An empty chunk stands for the end of the stream.
struct chunk {
    struct chunk *later;
    int64_t due_ns;
    ssize_t size, written;
    char bytes[];
};

// A listener, which has a port, or one side of a connection, with what was read from that side.
struct side {
    int socket, port;
    struct side *opposite, *next;
    struct chunk *oldest, *newest;
};

static struct side *sides;
static int poller;

static struct side *watched(int socket) {
    struct side *side = allocated(sizeof *side);
    *side = (struct side){.socket = socket, .next = sides};
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = side};
    require(epoll_ctl(poller, EPOLL_CTL_ADD, socket, &event) == 0, "epoll_ctl");
    return sides = side;
}

static void accept_from(const struct side *listener) {
    int caller = accept(listener->socket, NULL, NULL);
    require(caller >= 0, "accept");
    int callee = connected_to(listener->port);
    if (callee < 0) {
        close(caller);
        return;
    }
    send_at_once(caller);
    struct side *one = watched(caller), *other = watched(callee);
    one->opposite = other;
    other->opposite = one;
}

static void read_from(struct side *side, int64_t due_ns) {
    static char buffer[READ_BYTES];
    ssize_t size = recv(side->socket, buffer, sizeof buffer, 0);
    if (size <= 0) {
        size = 0;
        epoll_ctl(poller, EPOLL_CTL_DEL, side->socket, NULL);
    }
    struct chunk *chunk = allocated(sizeof *chunk + size);
    *chunk = (struct chunk){.due_ns = due_ns, .size = size};
    memcpy(chunk->bytes, buffer, size);
    if (side->oldest) side->newest->later = chunk;
    else side->oldest = chunk;
    side->newest = chunk;
}

static void drop_oldest(struct side *side) {
    struct chunk *chunk = side->oldest;
    side->oldest = chunk->later;
    free(chunk);
}

static void hang_up(struct side *side) {
    while (side->oldest) drop_oldest(side);
    close(side->socket);
    side->socket = -1;
}

// Passes on the chunks that are due, and returns when to do so again.
static int64_t deliver(struct side *side, int64_t now) {
    for (struct chunk *chunk; (chunk = side->oldest); drop_oldest(side)) {
        if (chunk->due_ns > now) return chunk->due_ns;
        if (chunk->size == 0) {
            hang_up(side->opposite);
            hang_up(side);
            break;
        }
        ssize_t sent = send(side->opposite->socket, chunk->bytes + chunk->written,
                            chunk->size - chunk->written, MSG_DONTWAIT | MSG_NOSIGNAL);
        if (sent < 0 && errno != EAGAIN) continue;  // Reading that side reports its end.
        if (sent > 0) chunk->written += sent;
        if (chunk->written < chunk->size) return now + RETRY_NS;
    }
    return NEVER;
}

static int64_t deliver_all(void) {
    int64_t now = now_ns(), wake_ns = NEVER;
    for (struct side **place = &sides, *side; (side = *place);) {
        if (side->socket < 0) {
            *place = side->next;
            free(side);
            continue;
        }
        int64_t due_ns = deliver(side, now);
        if (due_ns < wake_ns) wake_ns = due_ns;
        place = &side->next;
    }
    return wake_ns;
}

int main(int count, char **words) {
    require(count > 2, "usage: relay ONE_WAY_MICROSECONDS DESCRIPTOR:PORT ...");
    int64_t delay_ns = atoll(words[1]) * 1000;
    poller = precise_poller();
    for (int place = 2, socket, port; place < count; place++) {
        require(sscanf(words[place], "%d:%d", &socket, &port) == 2, words[place]);
        watched(socket)->port = port;
    }
    for (;;) {
        struct epoll_event events[EVENTS];
        int ready = poll_until(poller, events, deliver_all());
        int64_t due_ns = now_ns() + delay_ns;
        for (int place = 0; place < ready; place++) {
            struct side *side = events[place].data.ptr;
            if (side->port) accept_from(side);
            else read_from(side, due_ns);
        }
    }
}
