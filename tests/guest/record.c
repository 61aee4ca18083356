#define _GNU_SOURCE
#include "record.h"

#include <errno.h>
#include <fcntl.h>
#include <stddef.h>
#include <linux/fs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#define MAGIC "DUNTICK1"
#define SCAN_BYTES (1024 * 1024)

struct record {
    char magic[8];
    uint64_t seq;
    uint64_t boot;
    uint64_t mono_ms;
    uint64_t real_ms;
    uint64_t slots;
    char name[32];
    uint8_t fill[428];
    uint32_t crc32;
} __attribute__((packed));

_Static_assert(sizeof(struct record) == RECORD_BYTES, "a record is one sector");

/* Bit by bit: 508 bytes ten times a second need no table. */
static uint32_t crc32(const void *data, size_t len)
{
    const uint8_t *bytes = data;
    uint32_t crc = ~0u;
    for (size_t i = 0; i < len; i++) {
        crc ^= bytes[i];
        for (int bit = 0; bit < 8; bit++)
            crc = (crc >> 1) ^ (0xEDB88320u & -(crc & 1));
    }
    return ~crc;
}

static int record_is_whole(const struct record *r)
{
    return memcmp(r->magic, MAGIC, 8) == 0 && crc32(r, RECORD_BYTES - 4) == r->crc32;
}

/* O_DIRECT wants aligned memory; one buffer serves the scan and the writes. */
static void *scan_buffer(void)
{
    static void *buffer;
    if (!buffer && posix_memalign(&buffer, 4096, SCAN_BYTES) != 0)
        abort();
    return buffer;
}

static int slot_is_foreign(const uint8_t *sector)
{
    if (memcmp(sector, MAGIC, 8) == 0)
        return 0;
    for (int i = 0; i < RECORD_BYTES; i++)
        if (sector[i])
            return 1;
    return 0;
}

/* Only records that claim to be newer than the newest so far are checksummed: the scan stays one pass of
 * eight-byte compares. */
static int ring_scan(struct ring *ring)
{
    uint8_t *buffer = scan_buffer();
    uint64_t end = ring->slots * RECORD_BYTES;
    for (uint64_t at = 0; at < end; at += SCAN_BYTES) {
        size_t want = end - at < SCAN_BYTES ? end - at : SCAN_BYTES;
        if (pread(ring->fd, buffer, want, RING_START + at) != (ssize_t)want)
            return errno ? errno : EIO;
        if (at == 0 && slot_is_foreign(buffer))
            return EMEDIUMTYPE;
        /* The ring fills from its start. Whether records are missing is for the host to find. */
        if (memcmp(buffer, MAGIC, 8) != 0 && memcmp(buffer + want - RECORD_BYTES, MAGIC, 8) != 0)
            break;
        for (size_t i = 0; i < want; i += RECORD_BYTES) {
            const struct record *r = (const void *)(buffer + i);
            if (memcmp(r->magic, MAGIC, 8) != 0 || r->seq < ring->next_seq || !record_is_whole(r))
                continue;
            ring->next_seq = r->seq + 1;
            ring->boot = r->boot;
        }
    }
    return 0;
}

static int open_disk(struct ring *ring, const char *wanted)
{
    const char *names[] = {"vda", "sda"};
    for (size_t i = 0; i < (wanted ? 1 : 2); i++) {
        char path[32];
        snprintf(ring->disk, sizeof ring->disk, "%s", wanted ? wanted : names[i]);
        snprintf(path, sizeof path, "/dev/%s", ring->disk);
        int fd = open(path, O_RDWR | O_DIRECT | O_DSYNC | O_CLOEXEC);
        if (fd >= 0)
            return fd;
    }
    snprintf(ring->disk, sizeof ring->disk, "none");
    return -1;
}

void ring_open(struct ring *ring, const char *wanted_disk)
{
    uint64_t bytes = 0;
    ring->slots = ring->boot = ring->next_seq = 0;
    ring->fd = open_disk(ring, wanted_disk);
    if (ring->fd >= 0) {
        int error = 0;
        if (ioctl(ring->fd, BLKGETSIZE64, &bytes) != 0)
            error = errno;
        else if (bytes < RING_START + RECORD_BYTES)
            error = ENOSPC;
        if (!error) {
            ring->slots = (bytes - RING_START) / RECORD_BYTES;
            ring->slots = ring->slots > RING_SLOTS ? RING_SLOTS : ring->slots;
            error = ring_scan(ring);
        }
        if (error) {
            printf("disk-refused %s: %s\n", ring->disk, strerror(error));
            close(ring->fd);
            ring->fd = -1;
            ring->slots = ring->next_seq = ring->boot = 0;
        }
    }
    ring->boot++;
}

int ring_write(struct ring *ring, uint64_t mono_ms, uint64_t real_ms)
{
    struct record *r = scan_buffer();
    if (ring->fd < 0)
        return 0;
    memcpy(r->magic, MAGIC, 8);
    r->seq = ring->next_seq;
    r->boot = ring->boot;
    r->mono_ms = mono_ms;
    r->real_ms = real_ms;
    r->slots = ring->slots;
    memcpy(r->name, ring->name, sizeof r->name);
    for (size_t i = 0; i < sizeof r->fill; i++)
        r->fill[i] = (uint8_t)(r->seq + offsetof(struct record, fill) + i);
    r->crc32 = crc32(r, RECORD_BYTES - 4);
    off_t at = RING_START + (off_t)(r->seq % ring->slots * RECORD_BYTES);
    errno = 0;
    if (pwrite(ring->fd, r, RECORD_BYTES, at) != RECORD_BYTES)
        return errno ? errno : EIO;
    return 0;
}
