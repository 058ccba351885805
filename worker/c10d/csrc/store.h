// The store handle, and the prefixed view of the store that each process group uses.
#pragma once

#include <torch/csrc/distributed/c10d/PrefixStore.hpp>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <memory>
#include <string>
#include <thread>
#include <vector>

struct ShimStore {
  c10::intrusive_ptr<c10d::Store> inner;
  std::shared_ptr<std::atomic<bool>> interrupted = std::make_shared<std::atomic<bool>>(false);
};

namespace shim {

// A PrefixStore whose waits can be interrupted, and which records why a wait ended. TCPStore's own wait
// blocks on the socket and holds the store's lock until its timeout, so a rank that died before joining would
// block the others for that long. This class polls instead.
class InterruptibleStore : public c10d::PrefixStore {
 public:
  InterruptibleStore(
      const std::string& prefix, const ShimStore& store, std::chrono::milliseconds timeout)
      : PrefixStore(prefix, store.inner), interrupted_(store.interrupted), timeout_(timeout) {}

  void wait(const std::vector<std::string>& keys) override {
    wait(keys, timeout_);
  }

  void wait(const std::vector<std::string>& keys, const std::chrono::milliseconds& timeout)
      override {
    const auto deadline = std::chrono::steady_clock::now() + timeout;
    auto pause = std::chrono::milliseconds(1);
    while (!check(keys)) {
      check_wait(deadline, c10::str("a peer to write the store keys ", keys));
      std::this_thread::sleep_for(pause);
      pause = std::min(pause * 2, std::chrono::milliseconds(20));
    }
  }

  // Throws if the store has been interrupted or `deadline` has passed.
  void check_wait(std::chrono::steady_clock::time_point deadline, const std::string& what) {
    TORCH_CHECK(!*interrupted_, "interrupted while waiting for ", what);
    if (std::chrono::steady_clock::now() >= deadline) {
      timed_out_ = true;
      TORCH_CHECK(false, "timed out while waiting for ", what);
    }
  }

  std::vector<uint8_t> get(const std::string& key) override {
    wait({key}, timeout_);
    return PrefixStore::get(key);
  }

  std::vector<std::vector<uint8_t>> multiGet(const std::vector<std::string>& keys) override {
    wait(keys, timeout_);
    return PrefixStore::multiGet(keys);
  }

  bool interrupted() const {
    return *interrupted_;
  }

  bool timed_out() const {
    return timed_out_;
  }

 private:
  std::shared_ptr<std::atomic<bool>> interrupted_;
  std::chrono::milliseconds timeout_;
  std::atomic<bool> timed_out_{false};
};

} // namespace shim
