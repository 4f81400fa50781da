/* Latencies in nanoseconds, log-linear: 64 steps for each power of two, so errors below 1.6 %. */
#ifndef COORD_BENCH_HISTOGRAM_H
#define COORD_BENCH_HISTOGRAM_H

#include <stdint.h>

enum { STEPS = 64, STEP_BITS = 6, POWERS = 64 - STEP_BITS };

typedef struct {
    uint64_t count;
    uint64_t max;
    uint64_t buckets[(POWERS + 1) * STEPS];
} histogram;

static inline void histogram_add(histogram *h, uint64_t value)
{
    unsigned bucket = (unsigned)value;
    if (value >= STEPS) {
        unsigned power = 63u - (unsigned)__builtin_clzll(value);
        unsigned shift = power - STEP_BITS;
        bucket = (shift + 1) * STEPS + (unsigned)((value >> shift) & (STEPS - 1));
    }
    h->buckets[bucket]++;
    h->count++;
    if (value > h->max)
        h->max = value;
}

/* Smallest value that at least the fraction q of all values do not exceed (a bucket's floor). */
static inline uint64_t histogram_quantile(const histogram *h, double q)
{
    uint64_t wanted = (uint64_t)(q * (double)h->count), seen = 0;
    for (unsigned bucket = 0; bucket < (POWERS + 1) * STEPS; bucket++) {
        seen += h->buckets[bucket];
        if (seen > wanted) {
            if (bucket < STEPS)
                return bucket;
            unsigned shift = bucket / STEPS - 1;
            return (uint64_t)(STEPS + bucket % STEPS) << shift;
        }
    }
    return h->max;
}

#endif
