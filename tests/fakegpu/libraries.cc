// Stubs for the functions of cuBLAS, cuDNN, the driver, NVRTC and NVSHMEM that libtorch calls. They
// report success, except for launches of unknown kernels. The wheels of a CPU setup lack their headers, so a handle is a `void*` here and a status is
// 0.
#include "device.h"

#include <cstdint>
#include <cstdlib>
#include <cstring>

#define SAYS_YES(name) \
  int name() { return 0; }
#define REFUSES(name) \
  int name() { return cudaErrorNotSupported; }
#define LAUNCHES(name) \
  int name() { \
    fake::trace("launch", #name); \
    return 0; \
  }

namespace {

int handle(void** out) {
  *out = std::calloc(1, 1024);
  return 0;
}

int number(int* out, int value) {
  *out = value;
  return 0;
}

int no_bytes(size_t* out) {
  *out = 0;
  return 0;
}

// The batch size of the convolution that this thread has last described to cuDNN.
thread_local int64_t batch_size = 0;

int64_t workspace_bytes() {
  const char* const per_image = std::getenv("FAKEGPU_WORKSPACE_MIB");
  return per_image == nullptr ? 0 : batch_size * std::atoll(per_image) << 20;
}

} // namespace

extern "C" {

// cuBLAS.

int cublasCreate_v2(void** out) { return handle(out); }
int cublasGetPointerMode_v2(void*, int* out) { return number(out, 0); }
int cublasGetMathMode(void*, int* out) { return number(out, 0); }
size_t cublasLtGetVersion() { return 130403; }
int cublasLtMatmulDescCreate(void** out, int, int) { return handle(out); }
int cublasLtMatrixLayoutCreate(void** out, int, uint64_t, uint64_t, int64_t) { return handle(out); }
int cublasLtMatmulPreferenceCreate(void** out) { return handle(out); }
int cublasLtMatmulAlgoGetHeuristic(
    void*, void*, void*, void*, void*, void*, void*, int, void* results, int* found) {
  constexpr size_t size_of_a_result = 96;
  std::memset(results, 0, size_of_a_result);
  return number(found, 1);
}
SAYS_YES(cublasSetPointerMode_v2)
SAYS_YES(cublasSetMathMode)
SAYS_YES(cublasSetStream_v2)
SAYS_YES(cublasSetWorkspace_v2)
LAUNCHES(cublasSgemm_v2)
LAUNCHES(cublasDgemm_v2)
LAUNCHES(cublasGemmEx)
LAUNCHES(cublasLtMatmul)
SAYS_YES(cublasLtMatmulDescDestroy)
SAYS_YES(cublasLtMatmulDescSetAttribute)
SAYS_YES(cublasLtMatmulPreferenceDestroy)
SAYS_YES(cublasLtMatmulPreferenceSetAttribute)
SAYS_YES(cublasLtMatrixLayoutDestroy)
SAYS_YES(cublasLtMatrixLayoutSetAttribute)

// cuDNN: convolutions use its graph API, and BatchNorm has dedicated functions.

size_t cudnnGetVersion() { return 92801; }
size_t cudnnGetCudartVersion() { return CUDART_VERSION; }
const char* cudnnGetErrorString(int) { return "an error of the fake cuDNN"; }
void cudnnGetLastErrorString(char* out, size_t size) {
  if (size > 0) {
    *out = 0;
  }
}
int cudnnCreate(void** out) { return handle(out); }
int cudnnGetStream(void*, void** out) {
  *out = nullptr;
  return 0;
}
int cudnnCreateTensorDescriptor(void** out) { return handle(out); }
int cudnnCreateFilterDescriptor(void** out) { return handle(out); }
int cudnnCreateActivationDescriptor(void** out) { return handle(out); }
int cudnnBackendCreateDescriptor(int, void** out) { return handle(out); }
int cudnnBackendSetAttribute(void*, int name, int, int64_t, const void* values) {
  // libtorch sets a tensor's dimensions before its id, which is 'x' for the input of a convolution.
  enum { kDimensions = 902, kId = 906 };
  thread_local int64_t first_dimension = 0;
  if (name == kDimensions) {
    first_dimension = *static_cast<const int64_t*>(values);
  } else if (name == kId && *static_cast<const int64_t*>(values) == 'x') {
    batch_size = first_dimension;
  }
  return 0;
}
int cudnnBackendGetAttribute(void*, int name, int, int64_t, int64_t* count, void* out) {
  // An execution plan has one heuristics result and one engine.
  enum { kResults = 202, kEngine = 300, kPlanWorkspace = 402, kEngineIndex = 1301 };
  const bool is_number = name == kPlanWorkspace || name == kEngineIndex;
  if (is_number && out != nullptr) {
    *static_cast<int64_t*>(out) = name == kPlanWorkspace ? workspace_bytes() : 0;
  }
  if (count != nullptr) {
    *count = is_number || name == kResults || name == kEngine ? 1 : 0;
  }
  return 0;
}
int cudnnGetBatchNormalizationForwardTrainingExWorkspaceSize(
    void*, int, int, void*, void*, void*, void*, void*, size_t* out) {
  return no_bytes(out);
}
int cudnnGetBatchNormalizationBackwardExWorkspaceSize(
    void*, int, int, void*, void*, void*, void*, void*, void*, void*, size_t* out) {
  return no_bytes(out);
}
int cudnnGetBatchNormalizationTrainingExReserveSpaceSize(
    void*, int, int, void*, void*, size_t* out) {
  return no_bytes(out);
}
SAYS_YES(cudnnSetStream)
SAYS_YES(cudnnSetTensorNdDescriptor)
SAYS_YES(cudnnDestroyTensorDescriptor)
SAYS_YES(cudnnBackendFinalize)
LAUNCHES(cudnnBackendExecute)
SAYS_YES(cudnnBackendDestroyDescriptor)
LAUNCHES(cudnnBatchNormalizationForwardTrainingEx)
LAUNCHES(cudnnBatchNormalizationForwardInference)
LAUNCHES(cudnnBatchNormalizationBackwardEx)

// The driver API: the primary context of each device is always active.

int cuDevicePrimaryCtxGetState(int, unsigned* flags, int* active) {
  *flags = 0;
  return number(active, 1);
}
int cuCtxGetCurrent(void** out) { return handle(out); }
int cuGetErrorString(int, const char** out) {
  *out = "an error of the fake driver";
  return 0;
}
int cuDeviceGet(int* out, int index) { return number(out, index); }
int cuDevicePrimaryCtxRetain(void** out, int) { return handle(out); }
SAYS_YES(cuCtxSetCurrent)
SAYS_YES(nvrtcGetProgramLog)

// Never called, but libcaffe2_nvrtc.so and libtorch_nvshmem.so take their addresses.

SAYS_YES(cuDeviceGetAttribute)
SAYS_YES(cuFuncGetAttribute)
SAYS_YES(cuFuncSetAttribute)
SAYS_YES(cuFuncSetCacheConfig)
REFUSES(cuLaunchCooperativeKernel)
REFUSES(cuLaunchKernelEx)
SAYS_YES(cuLinkAddData_v2)
SAYS_YES(cuLinkComplete)
SAYS_YES(cuLinkCreate_v2)
SAYS_YES(cuModuleLoad)
SAYS_YES(cuModuleLoadDataEx)
SAYS_YES(cuModuleUnload)
SAYS_YES(cuOccupancyMaxActiveBlocksPerMultiprocessor)
SAYS_YES(cuPointerGetAttribute)
SAYS_YES(cuTensorMapEncodeTiled)
SAYS_YES(nvrtcAddNameExpression)
SAYS_YES(nvrtcGetErrorString)
SAYS_YES(nvrtcGetLoweredName)
SAYS_YES(nvrtcGetPTX)
SAYS_YES(nvrtcGetPTXSize)
SAYS_YES(nvrtcVersion)
int nvshmem_selected_device_transport;

} // extern "C"
