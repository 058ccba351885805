// Preloaded, this delays each opening of a JPEG by 10 ms, like the round trip to a network file system.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdarg.h>
#include <string.h>
#include <unistd.h>

int open64(const char* path, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  const mode_t mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
  va_end(rest);
  if (strstr(path, ".jpg") != NULL) {
    usleep(10000);
  }
  return openat(AT_FDCWD, path, flags, mode);
}
