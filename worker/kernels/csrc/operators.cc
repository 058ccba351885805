// Calls ATen operators by name through the boxed dispatcher, which applies autograd and autocast as in Python.
#include "abi.h"

#include <status.h>

#include <ATen/ScalarOps.h>
#include <ATen/core/dispatch/Dispatcher.h>

namespace operators {

using Argument = OperatorArgument;

std::string text(const Argument& argument) {
  return {static_cast<const char*>(argument.pointer), static_cast<size_t>(argument.integer)};
}

c10::ArrayRef<Argument> items(const Argument& argument) {
  return {static_cast<const Argument*>(argument.pointer), static_cast<size_t>(argument.integer)};
}

at::Scalar scalar(const Argument& argument) {
  switch (argument.kind) {
    case Argument::kBool: return argument.integer != 0;
    case Argument::kInt: return argument.integer;
    case Argument::kFloat: return argument.real;
    default: TORCH_CHECK(false, "an argument must be a tensor or a number");
  }
}

// Converts an argument to the type that the schema declares. Kernels trust these types, so nothing else may pass.
c10::IValue boxed(const Argument& argument, const c10::TypePtr& type) {
  const auto expect = [&](Argument::Kind kind) {
    TORCH_CHECK(argument.kind == kind, "an argument must have the type ", type->str());
  };
  switch (type->kind()) {
    case c10::TypeKind::OptionalType:
      return argument.kind == Argument::kNone ? c10::IValue() : boxed(argument, type->containedType(0));
    case c10::TypeKind::TensorType:
      // As in Python, a number in place of a tensor does not take part in type promotion.
      return argument.kind == Argument::kTensor ? *static_cast<const at::Tensor*>(argument.pointer)
                                                : at::native::wrapped_scalar_tensor(scalar(argument));
    case c10::TypeKind::NumberType: return scalar(argument);
    case c10::TypeKind::FloatType: return scalar(argument).toDouble();
    case c10::TypeKind::BoolType: return scalar(argument).toBool();
    case c10::TypeKind::IntType:
    case c10::TypeKind::SymIntType: expect(Argument::kInt); return argument.integer;
    case c10::TypeKind::StringType: expect(Argument::kText); return text(argument);
    case c10::TypeKind::ScalarTypeType: expect(Argument::kDtype); return argument.integer;
    case c10::TypeKind::DeviceObjType:
      expect(Argument::kDevice);
      return argument.integer < 0 ? at::Device(at::kCPU) : at::Device(at::kCUDA, argument.integer);
    case c10::TypeKind::ListType: {
      expect(Argument::kList);
      const auto element = type->containedType(0);
      c10::impl::GenericList list(element->kind() == c10::TypeKind::SymIntType ? c10::IntType::get() : element);
      for (const auto& item : items(argument)) {
        list.push_back(boxed(item, element));
      }
      return list;
    }
    default: TORCH_CHECK(false, "arguments of the type ", type->str(), " are not supported");
  }
}

torch::jit::Stack call(const std::string& full_name, c10::ArrayRef<Argument> given) {
  const auto dot = full_name.find('.');
  const auto name = "aten::" + full_name.substr(0, dot), overload = full_name.substr(dot + 1);
  const auto op =
      c10::Dispatcher::singleton().findSchemaOrThrow(name.c_str(), overload == "default" ? "" : overload.c_str());
  const auto& declared = op.schema().arguments();
  TORCH_CHECK(given.size() <= declared.size(), "takes at most ", declared.size(), " arguments");
  torch::jit::Stack stack;
  for (size_t at = 0; at < declared.size(); ++at) {
    const auto& fallback = declared[at].default_value();
    TORCH_CHECK(at < given.size() || fallback, "needs the argument ", declared[at].name());
    stack.push_back(at < given.size() ? boxed(given[at], declared[at].real_type()) : *fallback);
  }
  op.callBoxed(stack);
  return stack;
}

} // namespace operators

Status kernels_call_operator(
    const OperatorArgument* name, const OperatorArgument* arguments, void (*receive)(void*, at::Tensor*), void* context) {
  return shim::guarded([&] {
    for (const auto& result : operators::call(operators::text(*name), operators::items(*arguments))) {
      for (const auto& tensor : result.isList() ? result.toListRef() : c10::ArrayRef<c10::IValue>(result)) {
        receive(context, new at::Tensor(tensor.toTensor()));
      }
    }
  });
}
