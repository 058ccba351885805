// The C interface between this crate's Rust code and libtorch's c10d.
//
// Every function follows these rules:
//  * no C++ exception leaves it: failures come back as a Status;
//  * a handle that it returns belongs to the caller, who frees it once, with the
//    function named after the type;
//  * a Tensor pointer is borrowed for the call; what must live longer takes its
//    own reference;
//  * strings are NUL-terminated and borrowed for the call.
#pragma once

#include <status_abi.h>

#include <cstddef>
#include <cstdint>

namespace at {
class Tensor;
}

extern "C" {

// Status kinds in addition to those in status_abi.h.
enum GroupStatusKind : int32_t {
  // The group was aborted, or the store interrupted, by this process.
  kAborted = 2,
  // The rendezvous timed out: a peer did not write its key to the store in time.
  kRendezvousTimedOut = 3,
};

struct ShimStore;
struct ShimGroup;
struct ShimReducer;

struct Timings {
  // Nanoseconds; negative when the Reducer has not measured them.
  int64_t forward;
  int64_t backward_compute;
  int64_t allreduce_wait;
};

// Takes ownership of `listen_fd`, bound to `port`, also when it fails.
Status c10d_store_serve(
    const char* host, uint16_t port, const char* key, int listen_fd, int64_t timeout_ms, ShimStore** out);
Status c10d_store_connect(const char* host, uint16_t port, const char* key, int64_t timeout_ms, ShimStore** out);
Status c10d_store_in_memory(ShimStore** out);
void c10d_store_interrupt(ShimStore* store);
bool c10d_store_is_interrupted(ShimStore* store);
void c10d_store_free(ShimStore* store);

// `host` may be NULL. Blocks until every rank has joined, or connect_ms have passed.
Status c10d_group_new_gloo(
    ShimStore* store, const char* prefix, int32_t rank, int32_t world_size, const char* host,
    int64_t connect_ms, int64_t timeout_ms, ShimGroup** out);
Status c10d_group_new_nccl(
    ShimStore* store, const char* prefix, int32_t rank, int32_t world_size, int32_t device,
    int64_t connect_ms, int64_t timeout_ms, ShimGroup** out);
Status c10d_group_all_reduce_sum(ShimGroup* group, at::Tensor* tensor);
Status c10d_group_broadcast(ShimGroup* group, at::Tensor** tensors, size_t count, int32_t root);
Status c10d_group_set_timeout(ShimGroup* group, int64_t timeout_ms);
Status c10d_group_check(ShimGroup* group);
Status c10d_group_abort(ShimGroup* group);
void c10d_group_free(ShimGroup* group);
// The number of Gloo collectives that have ended in this process.
uint64_t c10d_collectives_ended();

Status c10d_reducer_new(
    at::Tensor** params, size_t count, ShimGroup* group, int64_t first_bucket_bytes,
    int64_t bucket_bytes, int32_t gradient_as_bucket_view,
    int32_t compresses,
    ShimReducer** out);
Status c10d_reducer_prepare_for_forward(ShimReducer* reducer);
Status c10d_reducer_prepare_for_backward(ShimReducer* reducer, at::Tensor* loss);
Status c10d_reducer_timings(ShimReducer* reducer, Timings* out);
void c10d_reducer_free(ShimReducer* reducer);

} // extern "C"
