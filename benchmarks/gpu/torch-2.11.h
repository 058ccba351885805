// Included before tch's C++ source, so that it compiles against torch 2.11. It stands in for the operators that this
// torch lacks or declares with other arguments. The worker calls none of them.
#pragma once

#include <stdexcept>
#include <tuple>

namespace at {
class Tensor;
}

namespace torch {

// tch reads a result as a tensor, a tuple or a list of tensors.
template <typename Tensor, typename...>
struct AnyResult : Tensor, std::tuple<Tensor, Tensor, Tensor, Tensor> {
  int size() const { return 0; }
};

#define MISSING(name) \
  template <typename... Arguments> \
  AnyResult<at::Tensor, Arguments...> name(Arguments&&...) { \
    throw std::runtime_error("torch 2.11 lacks " #name); \
  }

MISSING(_cudnn_attention_forward_no_dropout_inplace)
MISSING(_flash_attention_backward)
MISSING(_flash_attention_forward_no_dropout_inplace)
MISSING(_grouped_mm_out)
MISSING(_philox_key_fold_in)
MISSING(_philox_key_split)
MISSING(_philox_normal)
MISSING(_philox_normal_)
MISSING(_philox_normal_out)
MISSING(_philox_randint)
MISSING(_philox_randint_)
MISSING(_philox_randint_out)
MISSING(_philox_uniform)
MISSING(_philox_uniform_)
MISSING(_philox_uniform_out)
MISSING(_quantize_tensor)
MISSING(_quantize_tensor_dual)
MISSING(_scaled_addmm)
MISSING(_scaled_addmm_)
MISSING(_scaled_addmm_out)
MISSING(_scaled_dot_product_attention_math_for_mps)
MISSING(_scaled_grouped_mm_v2_out)
MISSING(_upsample_inter_area2d)
MISSING(_upsample_inter_area2d_out)
MISSING(_upsample_lanczos2d_aa)
MISSING(_upsample_lanczos2d_aa_backward)
MISSING(_upsample_lanczos2d_aa_backward_out)
MISSING(_upsample_lanczos2d_aa_out)
MISSING(linalg_matrix_sqrth)
MISSING(linalg_matrix_sqrth_out)
MISSING(linalg_polar)
MISSING(linalg_polar_out)

#undef MISSING

} // namespace torch
