// The clock and the failure exit of the load generators.
#pragma once
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

static double now(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return t.tv_sec + t.tv_nsec / 1e9;
}

static void require(int holds, const char *what) {
    if (!holds) fprintf(stderr, "%.150s\n", what), exit(1);
}
