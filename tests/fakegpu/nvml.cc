// NVML, for a GPU that is 37 % busy and 61 degrees warm, and has 3 of its 80 GiB in use.

#include <cstdint>
#include <cstring>

extern "C" {

int nvmlInit_v2() {
  return 0;
}

int nvmlDeviceGetHandleByUUID(const char* uuid, void** device) {
  constexpr int not_found = 6;
  *device = nullptr;
  return std::strncmp(uuid, "GPU-", 4) == 0 ? 0 : not_found;
}

int nvmlDeviceGetUtilizationRates(void*, unsigned* gpu_and_memory) {
  gpu_and_memory[0] = 37;
  gpu_and_memory[1] = 5;
  return 0;
}

int nvmlDeviceGetMemoryInfo(void*, uint64_t* total_free_used) {
  total_free_used[0] = uint64_t{80} << 30;
  total_free_used[1] = uint64_t{77} << 30;
  total_free_used[2] = uint64_t{3} << 30;
  return 0;
}

int nvmlDeviceGetTemperature(void*, int, unsigned* celsius) {
  *celsius = 61;
  return 0;
}
}
