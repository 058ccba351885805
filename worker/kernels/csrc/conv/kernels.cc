// Compiled once per instruction set, each time with a different KERNEL_ISA.
//
// Use no inline function shared with another translation unit, such as std::min: the linker keeps only one
// copy of it, which could be the one that needs AVX-512.
#include "kernels.h"

#include "channelwise.h"
#include "depthwise_gradients.h"
#include "direct.h"
#include "matmul.h"
#include "normalized.h"
#include "scale.h"
#include "taps.h"
#include "winograd.h"

namespace conv::KERNEL_ISA {

extern const Kernels kKernels{
    pack, direct, winograd, winograd_input_gradient, winograd_weight_gradient, depthwise, layer_norm, mean,
    matmul, linear_gradients, depthwise_input_gradient, depthwise_weight_gradient, scale, scale_gradients,
    activate_normalized, normalized_gradient, by_taps, by_taps_gradients};

} // namespace conv::KERNEL_ISA
