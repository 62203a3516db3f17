// Clients on 127.0.0.1 that each send some requests, read all their replies, and start again.
//
//     clients PORT CLIENTS REPLIES KEYS ROUND_TRIP_MICROSECONDS MILLISECONDS FILE
//
// FILE has the requests. As in redis-benchmark, each __rand_int__ becomes a number below KEYS.
// A client waits for the round trip before it sends, so a distant server needs no relay.
//
// Prints a line once all clients are connected. The measurement begins when each has had a reply,
// and a quarter of MILLISECONDS has passed. The last line has the exchanges per second, their median
// and 99th percentile in ms, and their number with the warm-up. An error reply ends the program.

#include "loopback.h"

#include <sys/stat.h>

#define RANDOM "__rand_int__"
#define DIGITS (sizeof RANDOM - 1)
#define SAMPLES (1 << 22)

struct client {
    int socket, is_warm;
    int64_t begun_ns;
    long values_owed;  // An array counts as one value, and adds its elements when it begins.
    long bytes_to_skip;
    size_t line_size;
    char line[200];
    struct client *next_to_send;
};

static char *requests, **numbers;
static size_t request_bytes, number_count;
static long replies, keys;
static struct client *first_to_send, *last_to_send;

static void read_requests(const char *path) {
    struct stat facts;
    FILE *file = fopen(path, "rb");
    require(file && fstat(fileno(file), &facts) == 0, path);
    request_bytes = facts.st_size;
    requests = allocated(request_bytes);
    require(fread(requests, 1, request_bytes, file) == request_bytes, path);
    fclose(file);
    numbers = allocated((request_bytes / DIGITS + 1) * sizeof *numbers);
    char *rest = requests, *end = requests + request_bytes;
    for (; (rest = memmem(rest, end - rest, RANDOM, DIGITS)); rest += DIGITS)
        numbers[number_count++] = rest;
}

static void begin_exchange(struct client *client, int64_t now) {
    client->begun_ns = now;
    client->values_owed = replies;
    client->next_to_send = NULL;
    if (first_to_send) last_to_send->next_to_send = client;
    else first_to_send = client;
    last_to_send = client;
}

static void send_requests(const struct client *client) {
    for (size_t place = 0; place < number_count; place++) {
        long number = lrand48() % keys;
        for (size_t digit = DIGITS; digit--; number /= 10) numbers[place][digit] = '0' + number % 10;
    }
    ssize_t sent = send(client->socket, requests, request_bytes, MSG_NOSIGNAL);
    require(sent == (ssize_t)request_bytes, "send");
}

static void end_line(struct client *client) {
    char kind = client->line[0];
    client->line[client->line_size] = '\0';
    client->line_size = 0;
    require(kind != '-', client->line);
    long length = atol(client->line + 1);
    client->values_owed += (kind == '*' && length > 0 ? length : 0) - 1;
    if (kind == '$' && length >= 0) client->bytes_to_skip = length + 2;
}

// Reads once, and returns whether the last reply of the exchange is complete.
static int read_replies(struct client *client) {
    static char buffer[READ_BYTES];
    long size = recv(client->socket, buffer, sizeof buffer, 0);
    require(size > 0, "the server closed a connection");
    for (long place = 0; place < size;) {
        if (client->bytes_to_skip) {
            long skipped = size - place < client->bytes_to_skip ? size - place : client->bytes_to_skip;
            client->bytes_to_skip -= skipped;
            place += skipped;
        } else if (buffer[place++] == '\n') {
            end_line(client);
        } else if (client->line_size < sizeof client->line - 1) {
            client->line[client->line_size++] = buffer[place - 1];
        }
    }
    return client->values_owed == 0 && client->bytes_to_skip == 0;
}

static int by_length(const void *left, const void *right) {
    int64_t difference = *(const int64_t *)left - *(const int64_t *)right;
    return (difference > 0) - (difference < 0);
}

int main(int count, char **words) {
    require(count == 8, "usage: see clients.c");
    int poller = precise_poller(), cold = atoi(words[2]);
    replies = atol(words[3]);
    keys = atol(words[4]);
    int64_t trip_ns = atoll(words[5]) * 1000, length_ns = atoll(words[6]) * 1000000;
    read_requests(words[7]);
    srand48(now_ns());
    for (int made = 0; made < cold; made++) {
        struct client *client = allocated(sizeof *client);
        *client = (struct client){.socket = connected_to(atoi(words[1]))};
        struct epoll_event event = {.events = EPOLLIN, .data.ptr = client};
        require(epoll_ctl(poller, EPOLL_CTL_ADD, client->socket, &event) == 0, "connect");
        begin_exchange(client, now_ns());
    }
    puts("connected");
    fflush(stdout);

    // The measurement begins and ends with a pass that completed exchanges, so even a few slow
    // ones give the right rate.
    int64_t *waits_ns = allocated(SAMPLES * sizeof *waits_ns);
    int64_t warm_ns = now_ns() + length_ns / 4, start_ns = 0, last_ns = 0;
    long all = 0, measured = 0;
    while (!measured || last_ns < start_ns + length_ns) {
        for (; first_to_send && first_to_send->begun_ns + trip_ns <= now_ns();
             first_to_send = first_to_send->next_to_send)
            send_requests(first_to_send);
        struct epoll_event events[EVENTS];
        int ready = poll_until(poller, events, first_to_send ? first_to_send->begun_ns + trip_ns : NEVER);
        for (int place = 0; place < ready; place++) {
            struct client *client = events[place].data.ptr;
            if (!read_replies(client)) continue;
            last_ns = now_ns();
            all++;
            if (start_ns) waits_ns[measured++ % SAMPLES] = last_ns - client->begun_ns;
            cold -= !client->is_warm;
            client->is_warm = 1;
            begin_exchange(client, last_ns);
        }
        if (!start_ns && !cold && last_ns >= warm_ns) start_ns = last_ns;
    }
    long kept = measured < SAMPLES ? measured : SAMPLES;
    qsort(waits_ns, kept, sizeof *waits_ns, by_length);
    printf("%f %f %f %ld\n", (double)measured * SECOND_NS / (last_ns - start_ns),
           waits_ns[kept / 2] / 1e6, waits_ns[kept * 99 / 100] / 1e6, all);
    return 0;
}
