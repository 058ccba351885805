// Compiled once per instruction set, each time with a different KERNEL_ISA.
//
// Use no inline function shared with another translation unit, such as std::min: the linker keeps only one
// copy of it, which could be the one that needs AVX-512.
#include "kernels.h"

#include "channelwise.h"
#include "direct.h"
#include "winograd.h"

namespace conv::KERNEL_ISA {

extern const Kernels kKernels{
    pack, direct, winograd, winograd_input_gradient, winograd_weight_gradient, depthwise, layer_norm, mean};

} // namespace conv::KERNEL_ISA
