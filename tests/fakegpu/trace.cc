// The files through which tests and the fake GPU communicate. A process's trace has one line for each launch,
// copy, host synchronization and captured call.
#include "device.h"

#include <fcntl.h>
#include <pthread.h>
#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <string>

std::string fake::folder() {
  const char* chosen = std::getenv("FAKEGPU_DIR");
  return chosen == nullptr ? "/dev/shm" : chosen;
}

bool fake::is_told(const std::string& name) {
  return ::access((folder() + "/" + name).c_str(), F_OK) == 0;
}

void fake::copy_changes(void* to, const void* from, size_t size) {
  constexpr size_t block = 64 << 10;
  for (size_t at = 0; at < size; at += block) {
    auto* target = static_cast<char*>(to) + at;
    const auto* source = static_cast<const char*>(from) + at;
    if (const size_t length = std::min(block, size - at); std::memcmp(target, source, length) != 0) {
      std::memcpy(target, source, length);
    }
  }
}

static thread_local bool untraced = false;

fake::Untraced::Untraced() {
  untraced = true;
}

fake::Untraced::~Untraced() {
  untraced = false;
}

void fake::trace(const char* what, const char* name) {
  if (untraced) {
    return;
  }
  if (is_recording()) {
    record();
    what = "record";
  }
  static const int file = [] {
    if (std::getenv("FAKEGPU_TRACE") == nullptr) {
      return -1;
    }
    const auto path = folder() + "/trace." + std::to_string(::getpid());
    return ::open(path.c_str(), O_CREAT | O_WRONLY | O_APPEND | O_CLOEXEC, 0600);
  }();
  if (file >= 0) {
    char thread[16] = "";
    ::pthread_getname_np(::pthread_self(), thread, sizeof thread);
    const auto line = std::string(thread) + ": " + what + ' ' + name + '\n';
    // A single write keeps the lines of different threads from interleaving.
    if (::write(file, line.data(), line.size()) < 0) {
      std::abort();
    }
  }
}
