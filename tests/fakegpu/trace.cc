// The files through which tests and the fake GPU communicate. A process's trace has one line for each launch,
// copy, host synchronization and captured call.
#include "device.h"

#include <fcntl.h>
#include <pthread.h>
#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <fstream>
#include <mutex>
#include <string>
#include <vector>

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

std::string fake::injection_point() {
  return folder() + "/hold-at." + std::to_string(::getpid());
}

// Whether `call` is the last of the calls that lead to the injection point. Other calls may come between them.
static bool is_injection_point(const std::string& call) {
  static std::mutex lock;
  static size_t passed = 0;
  const std::lock_guard guard(lock);
  std::ifstream file(fake::injection_point());
  std::vector<std::string> calls;
  for (std::string line; std::getline(file, line);) {
    calls.push_back(line);
  }
  if (passed < calls.size() && call.find(calls[passed]) != std::string::npos && ++passed == calls.size()) {
    passed = 0;
    return true;
  }
  return false;
}

void fake::reach(const std::string& call) {
  // Looking for the file at every call would slow all other tests down.
  static const bool is_enabled = std::getenv("FAKEGPU_INJECTION_POINTS") != nullptr;
  if (!is_enabled || !is_injection_point(call)) {
    return;
  }
  const auto held = folder() + "/held." + std::to_string(::getpid());
  std::ofstream{held};
  while (::access(injection_point().c_str(), F_OK) == 0) {
    ::usleep(500);
  }
  ::unlink(held.c_str());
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
  reach(std::string(what) + ' ' + name);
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
