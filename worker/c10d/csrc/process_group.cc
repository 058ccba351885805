// Process groups behind the C interface: Gloo here, NCCL through csrc/cuda.cc.
#include "abortable_gloo.h"
#include "gloo_peers.h"
#include "group.h"
#include <nccl_backend.h>
#include "store.h"

#include <torch/csrc/distributed/c10d/comm.hpp>

#include <cstdlib>
#include <future>
#include <sstream>

namespace {

using std::chrono::milliseconds;

// Returns the Gloo transport devices. They connect eagerly, so that abort finds every connection.
std::vector<std::shared_ptr<gloo::transport::Device>> devices(const char* host) {
  using c10d::ProcessGroupGloo;
  if (host != nullptr) {
    return {ProcessGroupGloo::createDeviceForHostname(host, /*lazyInit=*/false)};
  }
  std::vector<std::shared_ptr<gloo::transport::Device>> result;
  if (const char* names = std::getenv("GLOO_SOCKET_IFNAME")) {
    std::istringstream list(names);
    for (std::string name; std::getline(list, name, ',');) {
      if (!name.empty()) {
        result.push_back(ProcessGroupGloo::createDeviceForInterface(name, /*lazyInit=*/false));
      }
    }
  }
  if (result.empty()) {
    result.push_back(ProcessGroupGloo::createDefaultDevice(/*lazyInit=*/false));
  }
  return result;
}

// A barrier over the store: returns when all ranks have reached `where`.
void wait_for_all(shim::InterruptibleStore& view, int32_t world_size, const std::string& where) {
  const auto everybody = where + "/all";
  if (view.add(where, 1) == world_size) {
    view.set(everybody, std::vector<uint8_t>{1});
  }
  view.wait({everybody});
}

// NCCL's initialisation cannot be interrupted, and may hang if a peer dies during it. It therefore runs on a
// detached thread, which is abandoned on an interrupt or a timeout. A barrier makes all ranks start together,
// so this is rare.
c10::intrusive_ptr<c10d::Backend> connect_nccl(
    const c10::intrusive_ptr<shim::InterruptibleStore>& view, int32_t rank, int32_t world_size,
    int32_t device, milliseconds connect_timeout, int64_t timeout_ms,
    const shim::AbortFlag& aborted) {
  wait_for_all(*view, world_size, "arrived");
  std::packaged_task<c10::intrusive_ptr<c10d::Backend>()> task([=] {
    return shim::nccl_backend(view, rank, world_size, device, timeout_ms, aborted);
  });
  auto connected = task.get_future();
  std::thread(std::move(task)).detach();
  const auto deadline = std::chrono::steady_clock::now() + connect_timeout;
  while (connected.wait_for(milliseconds(10)) != std::future_status::ready) {
    try {
      view->check_wait(deadline, "NCCL to set up");
    } catch (...) {
      // The abandoned thread may still create a backend, which then counts as aborted.
      *aborted = true;
      throw;
    }
  }
  return connected.get();
}

// Builds a process group around the backend that `connect` creates on a prefixed view of the store.
template <typename Connect>
Status build(
    ShimStore* store, const char* prefix, int32_t rank, int32_t world_size, int64_t connect_ms,
    c10::DeviceType device_type, c10d::ProcessGroup::BackendType backend_type,
    std::optional<int32_t> device, Connect&& connect, ShimGroup** out) {
  c10::intrusive_ptr<shim::InterruptibleStore> view;
  Status result = shim::guarded([&] {
    view = c10::make_intrusive<shim::InterruptibleStore>(
        prefix, *store, milliseconds(connect_ms));
    auto aborted = std::make_shared<std::atomic<bool>>(false);
    c10::intrusive_ptr<c10d::Backend> backend = connect(view, aborted);
    // Without this barrier, a fast rank could use the group and leave it while a slower rank is still
    // connecting, and the slower rank would fail to join. Nor may a rank send tensors before all ranks have
    // checked their peers.
    wait_for_all(*view, world_size, "connected");
    auto group = c10::make_intrusive<c10d::ProcessGroup>(view, rank, world_size);
    if (device) {
      group->setBoundDeviceId(at::Device(device_type, static_cast<c10::DeviceIndex>(*device)));
    }
    group->setDefaultBackend(backend_type);
    group->setBackend(device_type, backend_type, backend);
    *out = new ShimGroup{std::move(group), std::move(backend), std::move(aborted), device};
  });
  if (result.kind == kFailed && view) {
    if (view->interrupted()) {
      result.kind = kAborted;
    } else if (view->timed_out()) {
      result.kind = kRendezvousTimedOut;
    }
  }
  return result;
}

// Gloo and NCCL read `numel` elements from the data pointer, whatever the strides.
void require_dense(const at::Tensor& tensor) {
  TORCH_CHECK(
      tensor.layout() == at::kStrided && tensor.is_non_overlapping_and_dense(),
      "a collective needs a dense tensor without gaps or overlaps; this one has sizes ",
      tensor.sizes(), " and strides ", tensor.strides());
}

// Tensors of at least this many bytes are broadcast individually. Smaller ones are coalesced, because latency
// dominates their transfer time.
constexpr size_t kLarge = 1 << 20;

// Waits for every collective, even after a failure: nothing may still write to the tensors once the call has
// returned.
void wait_all(const std::vector<c10::intrusive_ptr<c10d::Work>>& works) {
  std::exception_ptr first;
  for (const auto& work : works) {
    try {
      TORCH_CHECK(work->wait(), "the collective was aborted");
    } catch (...) {
      if (!first) {
        first = std::current_exception();
      }
    }
  }
  if (first) {
    std::rethrow_exception(first);
  }
}

} // namespace

Status c10d_group_new_gloo(
    ShimStore* store, const char* prefix, int32_t rank, int32_t world_size, const char* host,
    int64_t connect_ms, int64_t timeout_ms, ShimGroup** out) {
  const auto connect = [&](const auto& view, const shim::AbortFlag& aborted) {
    auto options = c10d::ProcessGroupGloo::Options::create(milliseconds(connect_ms));
    options->devices = devices(host);
    const int device_count = static_cast<int>(options->devices.size());
    options->threads = device_count * 2;
    shim::PeerCheck peers(*view, rank, world_size, device_count);
    auto backend = c10::make_intrusive<shim::AbortableGloo>(aborted, view, rank, world_size, options);
    peers.run(*backend);
    backend->setTimeout(milliseconds(timeout_ms));
    return backend;
  };
  return build(
      store, prefix, rank, world_size, connect_ms, at::kCPU,
      c10d::ProcessGroup::BackendType::GLOO, std::nullopt, connect, out);
}

Status c10d_group_new_nccl(
    ShimStore* store, const char* prefix, int32_t rank, int32_t world_size, int32_t device,
    int64_t connect_ms, int64_t timeout_ms, ShimGroup** out) {
  const auto connect = [&](const auto& view, const shim::AbortFlag& aborted) {
    return connect_nccl(
        view, rank, world_size, device, milliseconds(connect_ms), timeout_ms, aborted);
  };
  return build(
      store, prefix, rank, world_size, connect_ms, at::kCUDA,
      c10d::ProcessGroup::BackendType::NCCL, device, connect, out);
}

Status c10d_group_all_reduce_sum(ShimGroup* group, at::Tensor* tensor) {
  return shim::guarded_by(group->aborted, [&] {
    require_dense(*tensor);
    std::vector<at::Tensor> tensors{*tensor};
    wait_all({group->backend->allreduce(tensors, c10d::AllreduceOptions())});
  });
}

Status c10d_group_broadcast(ShimGroup* group, at::Tensor** tensors, size_t count, int32_t root) {
  return shim::guarded_by(group->aborted, [&] {
    std::vector<at::Tensor> small;
    std::vector<at::Tensor> large;
    for (size_t i = 0; i < count; ++i) {
      require_dense(*tensors[i]);
      (tensors[i]->nbytes() < kLarge ? small : large).push_back(*tensors[i]);
    }
    if (small.size() == 1) {
      large.push_back(small.front());
    } else if (!small.empty()) {
      // broadcast_coalesced copies into the tensors in place, and some of them are parameters.
      const at::NoGradGuard no_grad;
      c10d::broadcast_coalesced(group->inner, small, kLarge, root);
    }
    c10d::BroadcastOptions options;
    options.rootRank = root;
    std::vector<c10::intrusive_ptr<c10d::Work>> works;
    std::exception_ptr start_failed;
    for (const auto& tensor : large) {
      std::vector<at::Tensor> one{tensor};
      try {
        works.push_back(group->backend->broadcast(one, options));
      } catch (...) {
        start_failed = std::current_exception();
        break;
      }
    }
    wait_all(works);
    if (start_failed) {
      std::rethrow_exception(start_failed);
    }
  });
}

Status c10d_group_set_timeout(ShimGroup* group, int64_t timeout_ms) {
  return shim::guarded_by(group->aborted, [&] { group->backend->setTimeout(milliseconds(timeout_ms)); });
}

Status c10d_group_check(ShimGroup* group) {
  return shim::guarded_by(group->aborted, [&] {
    TORCH_CHECK(!*group->aborted, "the process group was aborted");
    if (!group->device) {
      return;
    }
    switch (group->backend->getError()) {
      case c10d::ErrorType::SUCCESS:
        return;
      case c10d::ErrorType::TIMEOUT:
        TORCH_CHECK(false, "an NCCL collective timed out");
      case c10d::ErrorType::COMM_ERROR:
        // The watchdog counts an error of this rank's own GPU as one of the communicator.
        shim::check_device(*group->device);
        TORCH_CHECK(false, "NCCL lost the connection to a peer", shim::nccl_cause());
      default:
        TORCH_CHECK(false, "a peer reported an NCCL error");
    }
  });
}

Status c10d_group_abort(ShimGroup* group) {
  return shim::guarded([&] {
    // Set the flag first, so that calls which fail because of the abort report kAborted.
    *group->aborted = true;
    group->backend->abort();
  });
}

void c10d_group_free(ShimGroup* group) {
  // Gloo's destructor joins threads that may still be blocked in a collective whose caller gave up on it. A failed
  // backward pass leaves some, and they must not wait for a peer.
  if (!group->device) {
    shim::swallowed([&] { group->backend->abort(); });
  }
  shim::swallowed([&] { delete group; });
}

uint64_t c10d_collectives_ended() {
  return shim::collectives_ended;
}
