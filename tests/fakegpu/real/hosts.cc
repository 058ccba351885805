// The source of `libfakehosts.so`. The real NCCL refuses two ranks on one GPU unless their hosts differ, so each worker
// gets a host ID of its own. The ranks then communicate through sockets.
#include "sharing.h"

#include <string>

[[gnu::constructor]] static void become_a_host() {
  if (const char* const rank = sharing::local_rank()) {
    ::setenv("NCCL_HOSTID", (std::string("host-of-rank-") + rank).c_str(), 1);
    ::setenv("NCCL_NET", "Socket", 1);
    ::setenv("NCCL_SOCKET_IFNAME", "lo", 1);
  }
}

extern "C" cudaError_t cudaGetDeviceProperties(cudaDeviceProp* out, int index) {
  return sharing::properties(out, index);
}
