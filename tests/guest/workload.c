/* The load of the benchmarks guest-io and drain. Not fio, which needs dozens of libraries, nor iperf3, which uses one CPU before 3.16.
 *
 *   workload serve ADDRESS                   on the host: the other end of the next three
 *   workload send|receive|echo ADDRESS       prints bytes of TCP, or UDP round trips, a second
 *   workload read|write DISK                 prints random requests a second
 *   workload fill MIB                        prints "filled", and holds that much random data in memory
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <linux/aio_abi.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* A worker for each vCPU, with DEPTH requests or packets in flight. A UDP payload of 18 bytes makes a frame of 64. */
enum { WORKERS = 2, DEPTH = 16, SECONDS = 1, BLOCK = 4096, PAYLOAD = 18, PORT = 5000 };

static const char *mode, *target;
static __thread _Alignas(BLOCK) char buffer[128 << 10];
static double rates[WORKERS];

#define MUST(call) ({ long result = (call); if (result < 0) err(1, "%s", #call); result; })

static int is(const char *name) { return strcmp(mode, name) == 0; }

static double now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC_COARSE, &time); /* The exact clock may be an emulated device. */
    return time.tv_sec + time.tv_nsec / 1e9;
}

static uint64_t xorshift(uint64_t *state)
{
    *state ^= *state << 13;
    *state ^= *state >> 7;
    return *state ^= *state << 17;
}

static int open_socket(int type, long worker)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(PORT + worker), .sin_addr = {inet_addr(target)}};
    int fd = MUST(socket(AF_INET, type, 0));
    MUST((is("serve") ? bind : connect)(fd, (struct sockaddr *)&address, sizeof address));
    return fd;
}

static void *serve_tcp(void *worker)
{
    int listener = open_socket(SOCK_STREAM, (long)worker);
    MUST(listen(listener, 1));
    for (;;) {
        int fd = MUST(accept(listener, NULL, NULL));
        char guest_sends = 0;
        recv(fd, &guest_sends, 1, 0);
        while ((guest_sends ? recv(fd, buffer, sizeof buffer, 0) : send(fd, buffer, sizeof buffer, MSG_NOSIGNAL)) > 0)
            ;
        close(fd);
    }
    return NULL;
}

static void *serve_udp(void *worker)
{
    for (int fd = open_socket(SOCK_DGRAM, (long)worker);;) {
        struct sockaddr peer;
        socklen_t size = sizeof peer;
        MUST(recvfrom(fd, buffer, PAYLOAD, 0, &peer, &size));
        sendto(fd, buffer, PAYLOAD, 0, &peer, size);
    }
    return NULL;
}

static long tcp(long worker, double end)
{
    long fd = open_socket(SOCK_STREAM, worker), bytes = 0;
    char sends = is("send");
    MUST(send(fd, &sends, 1, 0));
    while (now() < end)
        bytes += MUST(sends ? send(fd, buffer, sizeof buffer, 0) : recv(fd, buffer, sizeof buffer, 0));
    if (sends) { /* What is still in the socket's buffer counts only once it has arrived. */
        shutdown(fd, SHUT_WR);
        MUST(recv(fd, buffer, 1, 0));
    }
    close(fd);
    return bytes;
}

static long udp(long worker, double end)
{
    long fd = open_socket(SOCK_DGRAM, worker), sent = 0, replies = 0;
    for (; now() < end; replies++) {
        for (; sent < replies + DEPTH; sent++)
            MUST(send(fd, buffer, PAYLOAD, 0));
        MUST(recv(fd, buffer, PAYLOAD, 0));
    }
    return replies;
}

static long disk(long worker, double end)
{
    long fd = MUST(open(target, O_RDWR | O_DIRECT)), blocks = MUST(lseek(fd, 0, SEEK_END)) / BLOCK, done = 0;
    uint64_t state = (uint64_t)(end * 1e9) + worker;
    aio_context_t context = 0;
    struct iocb requests[DEPTH], *idle[DEPTH];
    struct io_event events[DEPTH];
    MUST(syscall(SYS_io_setup, DEPTH, &context));
    for (int i = 0; i < DEPTH; i++) {
        requests[i] = (struct iocb){.aio_fildes = fd, .aio_lio_opcode = is("read") ? IOCB_CMD_PREAD : IOCB_CMD_PWRITE,
                                    .aio_buf = (uintptr_t)(buffer + i * BLOCK), .aio_nbytes = BLOCK};
        idle[i] = &requests[i];
    }
    for (long count = DEPTH; now() < end; done += count) {
        for (int i = 0; i < count; i++)
            idle[i]->aio_offset = xorshift(&state) % blocks * BLOCK;
        if (MUST(syscall(SYS_io_submit, context, count, idle)) != count)
            errx(1, "not all requests were submitted");
        count = MUST(syscall(SYS_io_getevents, context, 1L, (long)DEPTH, events, NULL));
        for (int i = 0; i < count; i++) {
            if (events[i].res != BLOCK)
                errx(1, "%s returned %lld", mode, events[i].res);
            idle[i] = (struct iocb *)events[i].obj;
        }
    }
    return done;
}

static void *measure(void *number)
{
    long worker = (long)number;
    cpu_set_t cpus = {0};
    CPU_SET(worker, &cpus); /* The vCPU decides which queue is used. */
    MUST(sched_setaffinity(0, sizeof cpus, &cpus));
    memset(buffer, 1, sizeof buffer); /* QEMU may skip writes of zeros. */
    double began = now();
    long count = (is("read") || is("write") ? disk : is("echo") ? udp : tcp)(worker, began + SECONDS);
    rates[worker] = count / (now() - began);
    return NULL;
}

static int fill(size_t bytes)
{
    volatile uint64_t *memory = malloc(bytes);
    if (!memory)
        err(1, "malloc");
    for (uint64_t i = 0, state = 1; i < bytes / sizeof *memory; i++)
        memory[i] = xorshift(&state);
    dprintf(STDOUT_FILENO, "filled\n");
    return pause();
}

int main(int argc, char **argv)
{
    pthread_t threads[WORKERS], echo;
    double sum = 0;
    if (argc != 3)
        errx(2, "usage: workload MODE TARGET");
    mode = argv[1], target = argv[2];
    if (is("fill"))
        return fill(atol(target) << 20);
    for (long i = 0; i < WORKERS; i++)
        if (pthread_create(&threads[i], NULL, is("serve") ? serve_tcp : measure, (void *)i) ||
            (is("serve") && pthread_create(&echo, NULL, serve_udp, (void *)i)))
            errx(1, "cannot start a thread");
    for (int i = 0; i < WORKERS; i++) {
        pthread_join(threads[i], NULL);
        sum += rates[i];
    }
    printf("%.0f\n", sum);
}
