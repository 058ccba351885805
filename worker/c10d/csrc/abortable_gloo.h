// A Gloo backend that can be aborted. In libtorch 2.16, Gloo's own Backend::abort is empty.
#pragma once

#include <guarded_backend.h>

#include <torch/csrc/distributed/c10d/ProcessGroupGloo.hpp>

#include <algorithm>
#include <thread>

namespace shim {

// The number of Gloo collectives that have ended in this process.
inline std::atomic<uint64_t> collectives_ended{0};

// A collective whose callers can be released while Gloo still waits for it.
class AbandonableWork final : public c10d::Work {
 public:
  explicit AbandonableWork(c10::intrusive_ptr<c10d::Work> inner)
      : inner_(std::move(inner)), future_(inner_->getFuture()->createInstance(inner_->getFuture()->elementType())) {}

  // Wraps a collective that has started. The wrapper lives at least until Gloo ends the collective.
  static c10::intrusive_ptr<AbandonableWork> around(const c10::intrusive_ptr<c10d::Work>& inner) {
    auto work = c10::make_intrusive<AbandonableWork>(inner);
    inner->getFuture()->addCallback([work](c10::ivalue::Future& ended) {
      ++collectives_ended;
      if (!work->released_.exchange(true)) {
        ended.hasError() ? work->future_->setError(ended.exception_ptr()) : work->future_->markCompleted(ended.value());
      }
    });
    return work;
  }

  c10::intrusive_ptr<c10::ivalue::Future> getFuture() override {
    return future_;
  }

  bool wait(std::chrono::milliseconds /*timeout*/) override {
    future_->waitAndThrow();
    return true;
  }

  bool is_running() const {
    return !inner_->getFuture()->completed();
  }

  // Fails the collective for its callers.
  void abandon() {
    if (!released_.exchange(true)) {
      future_->setError(std::make_exception_ptr(std::runtime_error("the process group was aborted")));
    }
  }

  void wait_for_gloo() const {
    inner_->getFuture()->wait();
  }

  // A weak pointer delays the destructor, and must not keep the collective's tensors.
  void release_resources() override {
    inner_.reset();
    future_.reset();
  }

 private:
  c10::intrusive_ptr<c10d::Work> inner_;
  c10::intrusive_ptr<c10::ivalue::Future> future_;
  std::atomic<bool> released_{false};
};

class AbortableGloo final : public GuardedBackend<c10d::ProcessGroupGloo> {
 public:
  using GuardedBackend::GuardedBackend;

  c10::intrusive_ptr<c10d::Work> allreduce(
      std::vector<at::Tensor>& tensors, const c10d::AllreduceOptions& options) override {
    return tracked([&] { return GuardedBackend::allreduce(tensors, options); });
  }

  c10::intrusive_ptr<c10d::Work> broadcast(
      std::vector<at::Tensor>& tensors, const c10d::BroadcastOptions& options) override {
    return tracked([&] { return GuardedBackend::broadcast(tensors, options); });
  }

  c10::intrusive_ptr<c10d::Work> allgather(
      std::vector<std::vector<at::Tensor>>& outputs, std::vector<at::Tensor>& inputs,
      const c10d::AllgatherOptions& options) override {
    return tracked([&] { return GuardedBackend::allgather(outputs, inputs, options); });
  }

  void abort() override {
    *aborted_ = true;
    if (!was_abandoned_) {
      fail_connections();
      abandon_stuck_collectives();
    }
  }

 private:
  using Works = std::vector<c10::intrusive_ptr<AbandonableWork>>;

  template <typename Start>
  c10::intrusive_ptr<c10d::Work> tracked(Start&& start) {
    const std::lock_guard lock(starting());
    auto work = AbandonableWork::around(start());
    std::erase_if(started_, [](const auto& earlier) { return earlier.expired(); });
    started_.emplace_back(work);
    return work;
  }

  Works running() {
    const std::lock_guard lock(starting());
    Works works;
    for (const auto& started : started_) {
      if (auto work = started.lock(); work && work->is_running()) {
        works.push_back(std::move(work));
      }
    }
    return works;
  }

  // Gloo does the same when an operation times out. What is pending fails here and, as the sockets close, on the peers.
  void fail_connections() {
    for (const auto& context : contexts_) {
      for (int peer = 0; peer < getSize(); ++peer) {
        // The only transport of Linux builds is TCP (plain or TLS), whose Pair has
        // transport::Pair as first base: both pointers have one value.
        if (auto& pair = context->getPair(peer)) {
          reinterpret_cast<gloo::transport::tcp::Pair*>(pair.get())
              ->signalExceptionExternal("the process group was aborted");
        }
      }
    }
  }

  // A failed connection does not end a message that is partly sent or received: Gloo leaves that to the timeout.
  // Such a collective no longer writes to its tensors. Others may still add what they have received, so they get a
  // second to end. A count of polls measures that second, because a deadline would also expire during a SIGSTOP.
  void abandon_stuck_collectives() {
    for (int poll = 0; poll < 1000 && !running().empty(); ++poll) {
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
    const Works stuck = running();
    if (stuck.empty()) {
      return;
    }
    was_abandoned_ = true;
    // The destructor joins Gloo's threads, so this thread keeps the backend until the timeout has freed them.
    std::thread([stuck, backend = c10::intrusive_ptr<AbortableGloo>::reclaim_copy(this)] {
      std::ranges::for_each(stuck, [](const auto& work) { work->wait_for_gloo(); });
    }).detach();
    std::ranges::for_each(stuck, [](const auto& work) { work->abandon(); });
  }

  // Guarded by `starting`.
  std::vector<c10::weak_intrusive_ptr<AbandonableWork>> started_;
  std::atomic<bool> was_abandoned_{false};
};

} // namespace shim
