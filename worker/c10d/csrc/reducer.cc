// DDP's Reducer behind the C interface.
#include "group.h"

#include <torch/csrc/distributed/c10d/comm.hpp>
#include <torch/csrc/distributed/c10d/reducer.hpp>

#include <algorithm>

// Gives access to the Reducer's own timer, which PyTorch exposes only to its logger.
class TimedReducer final : public c10d::Reducer {
 public:
  using Reducer::Reducer;

  int64_t measure(c10d::Timer::Event start, c10d::Timer::Event end) {
    // CpuTimer does not distinguish an unrecorded event from a timestamp, so check both events first.
    if (!timer_ || !timer_->getTimestamp(start) || !timer_->getTimestamp(end)) {
      return -1;
    }
    return timer_->measureDifference(start, end).value_or(-1);
  }
};

// Sums the buckets, those of float32 in bfloat16 if it `compresses`. Unlike PyTorch's hooks, it does not divide by the
// world size.
class SummingHook final : public c10d::CommHookInterface {
 public:
  SummingHook(c10::intrusive_ptr<c10d::Backend> backend, bool compresses)
      : backend_(std::move(backend)), compresses_(compresses) {}

  c10::intrusive_ptr<c10::ivalue::Future> runHook(c10d::GradBucket& bucket) override {
    const at::Tensor gradients = bucket.getBuffer();
    const bool rounds = compresses_ && gradients.scalar_type() == at::kFloat;
    std::vector<at::Tensor> sent{rounds ? gradients.to(at::kBFloat16) : gradients};
    // Copying a tensor onto itself does nothing.
    const auto expand = [gradients](c10::ivalue::Future& summed) {
      return c10::IValue(gradients.copy_(summed.value().toTensorVector().front()));
    };
    return backend_->allreduce(sent, c10d::AllreduceOptions())->getFuture()->then(expand, c10::TensorType::get());
  }

  at::Tensor parseHookResult(const c10::IValue& result) override {
    return result.toTensor();
  }

 private:
  c10::intrusive_ptr<c10d::Backend> backend_;
  bool compresses_;
};

struct ShimReducer {
  std::unique_ptr<TimedReducer> inner;
  shim::AbortFlag aborted;
  bool rebuilds_buckets;
};

Status c10d_reducer_new(
    at::Tensor** params, size_t count, ShimGroup* group, int64_t first_bucket_bytes,
    int64_t bucket_bytes, int32_t gradient_as_bucket_view,
    int32_t compresses,
    ShimReducer** out) {
  return shim::guarded_by(group->aborted, [&] {
    std::vector<at::Tensor> list;
    list.reserve(count);
    for (size_t i = 0; i < count; ++i) {
      list.push_back(*params[i]);
    }
    c10d::verify_params_across_processes(group->inner, list, std::nullopt);
    auto buckets = std::get<0>(c10d::compute_bucket_assignment_by_size(
        list,
        {static_cast<size_t>(first_bucket_bytes), static_cast<size_t>(bucket_bytes)},
        std::vector<bool>(count, false)));
    // Gradients become ready in roughly the reverse order of the forward pass.
    std::reverse(buckets.begin(), buckets.end());
    auto reducer = std::make_unique<TimedReducer>(
        std::move(list), std::move(buckets), group->inner, std::vector<bool>(count, false),
        bucket_bytes,
        /*find_unused_parameters=*/false, gradient_as_bucket_view != 0,
        std::unordered_map<size_t, std::string>(), first_bucket_bytes,
        /*skip_all_reduce_unused_params=*/false,
        /*use_python_reducer=*/false, std::vector<int64_t>());
    reducer->register_comm_hook(std::make_unique<SummingHook>(group->backend, compresses != 0));
    // Time every step, which costs five clock readings (CPU) or events (CUDA) per step.
    reducer->set_ddp_runtime_logging_sample_rate(1);
    *out = new ShimReducer{std::move(reducer), group->aborted, static_cast<bool>(group->device)};
  });
}

Status c10d_reducer_prepare_for_forward(ShimReducer* reducer) {
  return shim::guarded_by(reducer->aborted, [&] {
    reducer->inner->prepare_for_forward();
    // Runs once, after the first backward pass: reorders the buckets by when gradients became ready.
    // From three ranks on, an element's place in its bucket decides the order of its sum. On a CPU the
    // layout therefore stays, or the first step after a failure would round differently.
    if (reducer->rebuilds_buckets) {
      reducer->inner->rebuild_buckets();
    }
  });
}

Status c10d_reducer_prepare_for_backward(ShimReducer* reducer, at::Tensor* loss) {
  return shim::guarded_by(reducer->aborted, [&] { reducer->inner->prepare_for_backward({*loss}); });
}

Status c10d_reducer_timings(ShimReducer* reducer, Timings* out) {
  return shim::guarded([&] {
    using Event = c10d::Timer::Event;
    auto& inner = *reducer->inner;
    out->forward = inner.measure(Event::kForwardStart, Event::kBackwardComputeStart);
    out->backward_compute =
        inner.measure(Event::kBackwardComputeStart, Event::kBackwardComputeEnd);
    out->allreduce_wait = inner.measure(Event::kBackwardComputeEnd, Event::kBackwardCommEnd);
  });
}

void c10d_reducer_free(ShimReducer* reducer) {
  shim::swallowed([&] { delete reducer; });
}
