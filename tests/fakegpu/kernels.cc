// Makes the fake GPU compute. Device memory is host memory, so each CUDA kernel of ATen is replaced by the CPU kernel
// of the same operator, on the same addresses. A capture executes nothing: it records these calls with their
// addresses and host values, and keeps no tensor alive, as a CUDA graph does.
#include "device.h"

#include <ATen/Context.h>
#include <ATen/core/LegacyTypeDispatch.h>
#include <ATen/core/dispatch/Dispatcher.h>
#include <ATen/ops/empty.h>
#include <ATen/ops/empty_strided.h>
#include <ATen/ops/from_blob.h>
#include <c10/cuda/CUDAStream.h>
#include <torch/library.h>

#include <algorithm>
#include <cstring>
#include <set>

namespace {

using Stack = std::vector<c10::IValue>;
using Mapping = std::function<at::Tensor(const at::Tensor&)>;

// Operators that launch no kernel. They keep their CUDA implementation.
const std::set<std::string> kKept = {
    "aten::empty", "aten::empty_strided", "aten::resize_", "aten::set_", "aten::record_stream",
    "aten::is_set_to", "aten::_local_scalar_dense", "aten::_fused_sdp_choice", "aten::_efficientzerotensor"};
// Operators that reach a CUDA kernel without the dispatcher.
const std::set<std::string> kComposite = {"aten::copy_", "aten::convolution", "aten::convolution_backward"};

c10::IValue map_tensors(const c10::IValue& value, const Mapping& mapping) {
  if (value.isTensor() && value.toTensor().defined()) {
    return mapping(value.toTensor());
  }
  if (value.isList()) {
    auto list = value.toList().copy();
    for (size_t i = 0; i < list.size(); ++i) {
      list.set(i, map_tensors(list.get(i), mapping));
    }
    return list;
  }
  return value;
}

Stack map_tensors(Stack values, const Mapping& mapping) {
  for (auto& value : values) {
    value = map_tensors(value, mapping);
  }
  return values;
}

std::vector<at::Tensor> tensors_in(const Stack& values) {
  std::vector<at::Tensor> tensors;
  map_tensors(values, [&](const at::Tensor& tensor) { return tensors.emplace_back(tensor); });
  return tensors;
}

// Returns a CPU tensor on the same addresses, which does not own them. An empty one can be resized.
at::Tensor on_host(const at::Tensor& x) {
  const auto options = x.options().device(at::kCPU);
  if (x.is_cpu()) {
    return x;
  }
  return x.numel() == 0 ? at::empty(x.sizes(), options) : at::from_blob(x.data_ptr(), x.sizes(), x.strides(), options);
}

// Stands in for a device tensor while a capture finds the shapes of the results. Zeros are valid indices too.
at::Tensor zeros_on_host(const at::Tensor& x) {
  if (x.is_cpu()) {
    return x;
  }
  const auto zeros = at::empty_strided(x.sizes(), x.strides(), x.options().device(at::kCPU));
  std::memset(zeros.data_ptr(), 0, zeros.storage().nbytes());
  return zeros;
}

// Returns whether this is a convolution whose tensors are all float16 or all bfloat16.
bool convolves_in_16_bits(const c10::OperatorHandle& op, const Stack& arguments) {
  if (!op.schema().name().starts_with("aten::convolution")) {
    return false;
  }
  const auto inputs = tensors_in(arguments);
  const auto type = inputs[0].scalar_type();
  return at::isReducedFloatingType(type) &&
      std::all_of(inputs.begin(), inputs.end(), [&](const at::Tensor& x) { return x.scalar_type() == type; });
}

Stack call(const c10::OperatorHandle& op, Stack stack) {
  // Tensor cores accumulate in float32 too, and half precision is slow on CPUs without instructions for it.
  if (convolves_in_16_bits(op, stack)) {
    const auto to = [](at::ScalarType type) { return [type](const at::Tensor& x) { return x.to(type); }; };
    return map_tensors(call(op, map_tensors(stack, to(at::kFloat))), to(stack[0].toTensor().scalar_type()));
  }
  for (auto& value : stack) {
    value = value.isDevice() ? c10::Device(at::kCPU) : value;
  }
  op.callBoxed(stack);
  return stack;
}

void store(const Stack& places, const Stack& results) {
  const auto to = tensors_in(places), from = tensors_in(results);
  for (size_t i = 0; i < to.size(); ++i) {
    if (to[i].data_ptr() != from[i].data_ptr()) {
      to[i].copy_(from[i]);
    }
  }
}

// Refuses what CUDA refuses, but a CPU kernel would compute.
void check(const std::string& name, const std::vector<at::Tensor>& inputs) {
  const bool copies = name == "aten::copy_", indexes = name == "aten::index" || name == "aten::_index_put_impl_";
  bool waits = name == "aten::nonzero" || name == "aten::masked_select" || name == "aten::equal";
  for (const auto& input : inputs) {
    if (input.is_cpu() && (copies || input.dim() > 0)) {
      TORCH_CHECK(copies || indexes, name, " expected all tensors to be on the same device");
      waits = true;
    }
  }
  TORCH_CHECK(!waits || !fake::is_recording(), name, " synchronizes, which a capture does not permit");
}

void compute(const c10::OperatorHandle& op, Stack* stack) {
  const at::AutoDispatchBelowADInplaceOrView below_autograd;
  const bool captures = fake::is_recording();
  const Stack arguments = torch::jit::pop(*stack, op.schema().arguments().size());
  const auto inputs = tensors_in(arguments);
  check(op.schema().name(), inputs);
  fake::trace("launch", op.schema().name().c_str());
  // cuDNN would choose its plan here. The worker's warm-up has one image, a shape that no step uses.
  if (op.schema().name() == "aten::convolution" && inputs[0].size(0) > 1) {
    fake::trace("plan", at::globalContext().benchmarkCuDNN() ? "benchmark" : "heuristic");
  }
  fake::wait(c10::cuda::getCurrentCUDAStream());
  const Stack given = map_tensors(arguments, captures ? zeros_on_host : on_host), computed = call(op, given);
  const auto stand_ins = tensors_in(given);
  const Stack results = map_tensors(computed, [&](const at::Tensor& result) {
    for (size_t i = 0; i < inputs.size(); ++i) {
      if (result.is_same(stand_ins[i])) {
        return inputs[i].sizes() == result.sizes() ? inputs[i] : inputs[i].resize_(result.sizes());
      }
    }
    return at::empty_strided(result.sizes(), result.strides(), result.options().device(at::kCUDA));
  });
  const Stack places = map_tensors(results, on_host);
  if (captures) {
    const auto fixed = [](const at::Tensor& x) {
      return x.is_cpu() && !x.unsafeGetTensorImpl()->is_wrapped_number() ? x.clone() : on_host(x);
    };
    fake::record([op, places, recorded = map_tensors(arguments, fixed)] {
      const at::AutoDispatchBelowADInplaceOrView below_autograd;
      store(places, call(op, recorded));
    });
  } else {
    store(places, computed);
  }
  stack->insert(stack->end(), results.begin(), results.end());
}

bool launches(const c10::OperatorHandle& op) {
  const auto& returns = op.schema().returns();
  const bool is_view = !returns.empty() && returns[0].alias_info() && !returns[0].alias_info()->isWrite();
  const auto& name = op.schema().name();
  return name.rfind("aten::", 0) == 0 && !is_view && kKept.count(name) == 0 &&
      (op.hasKernelForDispatchKey(c10::DispatchKey::CUDA) || (kComposite.count(name) && op.schema().overload_name().empty()));
}

// Swallows the dispatcher's warning that kernels are replaced.
struct Silent : c10::WarningHandler {
  void process(const c10::Warning&) override {}
};

} // namespace

TORCH_LIBRARY_IMPL(aten, CUDA, library) {
  Silent silent;
  const c10::WarningUtils::WarningHandlerGuard guard(&silent);
  auto& dispatcher = c10::Dispatcher::singleton();
  for (const auto& name : dispatcher.getAllOpNames()) {
    if (const auto op = dispatcher.findSchema(name); op && launches(*op)) {
      library.impl(c10::toString(name).c_str(), torch::CppFunction::makeFromBoxedFunction<compute>());
    }
  }
  // These libraries' operators have no CPU kernels.
  auto& context = at::globalContext();
  context.setUserEnabledCuDNN(false);
  context.setSDPUseCuDNN(false);
  context.setSDPUseFlash(false);
  context.setSDPUseMemEfficient(false);
}
