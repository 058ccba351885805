// Checks that each of Gloo's connections leads to a rank of the group.
//
// Gloo gives a rank's place to the first connection that sends a small, predictable number. Before a group is used,
// each rank therefore sends a secret from the rendezvous store over each of its connections. Every connection has its
// own secret for each direction, so what an impostor receives is of no use to it anywhere. Nor can it relay between two
// ranks without intercepting traffic: one of them dials the other's address, which it has read from the store.
#pragma once

#include <ATen/ops/from_blob.h>
#include <torch/csrc/distributed/c10d/Backend.hpp>
#include <torch/csrc/distributed/c10d/Store.hpp>

#include <unistd.h>

#include <algorithm>
#include <array>
#include <deque>
#include <span>

namespace shim {

class PeerCheck {
 public:
  // Rank 0 writes the secrets to the store. It does so before Gloo connects, so that no rank has to wait for them.
  PeerCheck(c10d::Store& store, int rank, int size, int devices)
      : store_(store), rank_(rank), size_(size), devices_(devices) {
    if (rank == 0) {
      secrets_.resize(bytes());
      for (size_t at = 0; at < secrets_.size(); at += kSecret) {
        TORCH_CHECK(getentropy(&secrets_[at], kSecret) == 0, "the system gives no random numbers");
      }
      store.set(kKey, secrets_);
    }
  }

  // Throws unless every peer sends its secret within the backend's timeout. No rank may use the group before all
  // ranks have passed this check.
  void run(c10d::Backend& gloo) {
    if (rank_ != 0) {
      secrets_ = store_.get(kKey);
    }
    TORCH_CHECK(secrets_.size() == bytes(), "the ranks differ in their number of network interfaces");
    // Gloo keeps pointers into the elements, which a deque never moves.
    std::deque<Exchange> exchanges;
    int peer = 0;
    try {
      for (int device = 0; device < devices_; ++device) {
        for (peer = 0; peer < size_; ++peer) {
          if (peer != rank_) {
            start(gloo, exchanges.emplace_back(device, peer));
          }
        }
      }
      for (const auto& exchange : exchanges) {
        peer = exchange.peer;
        finish(exchange);
      }
    } catch (const std::exception& error) {
      // Ends the remaining exchanges before their buffers are freed.
      gloo.abort();
      TORCH_CHECK(
          false, "rank ", peer, " has failed, or another process has connected in its place: ", error.what());
    }
  }

 private:
  static constexpr size_t kSecret = 16;
  static constexpr const char* kKey = "secrets";

  struct Exchange {
    int device;
    int peer;
    std::array<uint8_t, kSecret> answer{};
    c10::intrusive_ptr<c10d::Work> received{};
    c10::intrusive_ptr<c10d::Work> sent{};
  };

  size_t bytes() const {
    return kSecret * devices_ * size_ * size_;
  }

  std::span<uint8_t> secret(size_t device, size_t from, size_t to) {
    return std::span(secrets_).subspan(((device * size_ + from) * size_ + to) * kSecret, kSecret);
  }

  // c10d chooses the device by a message's tag.
  void start(c10d::Backend& gloo, Exchange& exchange) {
    std::vector answer{at::from_blob(exchange.answer.data(), {kSecret}, at::kByte)};
    std::vector own{at::from_blob(secret(exchange.device, rank_, exchange.peer).data(), {kSecret}, at::kByte)};
    exchange.received = gloo.recv(answer, exchange.peer, /*tag=*/exchange.device);
    exchange.sent = gloo.send(own, exchange.peer, /*tag=*/exchange.device);
  }

  void finish(const Exchange& exchange) {
    exchange.received->wait();
    if (!std::ranges::equal(exchange.answer, secret(exchange.device, exchange.peer, rank_))) {
      throw std::runtime_error("it sent a wrong secret");
    }
    exchange.sent->wait();
  }

  c10d::Store& store_;
  int rank_;
  int size_;
  int devices_;
  std::vector<uint8_t> secrets_;
};

} // namespace shim
