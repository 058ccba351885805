// The ranks across which SyncBatchNorm computes its batch statistics.
#pragma once

#include "../abi.h"

#include <ATen/ATen.h>
#include <ATen/core/ivalue.h>

#include <vector>

namespace norm {

// Owns the all-reduce callback. The autograd graph keeps it alive until the backward pass.
class Ranks : public torch::CustomClassHolder {
 public:
  explicit Ranks(const NormRanks& ranks);
  ~Ranks() override;
  Ranks(const Ranks&) = delete;
  Ranks& operator=(const Ranks&) = delete;

  // Whether this rank's values are included in the statistics.
  bool counts() const {
    return ranks_.counts != 0;
  }

  // All-reduces (sums) float64 values in place.
  void sum(at::Tensor values) const;
  void sum(std::vector<double>& values) const;

 private:
  NormRanks ranks_;
};

// NULL for a layer that is not synchronised across ranks.
using RanksPointer = c10::intrusive_ptr<Ranks>;
RanksPointer ranks_of(const NormLayer& layer);

// Convert to and from an IValue for AutogradContext::saved_data.
at::IValue saved(const RanksPointer& ranks);
RanksPointer restored(const at::IValue& value);

} // namespace norm
