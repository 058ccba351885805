// Covers feature maps with Winograd tiles, and moves a block of tiles into and out of the transformed domain.
// There, a block is [panels, 36 points, tiles, kPanel]: one matrix for each point. A tile smaller than 4x4 has
// no row in the matrices of the points that it leaves out.
#pragma once

#include "activation.h"
#include "tasks.h"
#include "transforms.h"

#include <cassert>

namespace conv {
namespace {

constexpr int kSquare = kPoints * kPoints;
// The most tiles in a block.
constexpr int64_t kMostTiles = 192;

struct Tile {
  int64_t image;
  int64_t top;
  int64_t left;
  // 4, except at the bottom and the right edge. A single row or column takes a tile of 2.
  int height;
  int width;
  // Where each of its rows begins in a panel of the block.
  int32_t rows[kSquare];
};

int64_t count_tiles(Map map) {
  return map.batch * ceil_div(map.height, 4) * ceil_div(map.width, 4);
}

// The floats in one panel of a block. An extra cache line for each point spreads the points over the cache's sets.
constexpr int64_t panel_size(int64_t tiles) {
  return kSquare * (tiles * kPanel + 16);
}

struct Block {
  int64_t count;
  int64_t panel_stride = panel_size(count);
  int64_t point_stride = panel_stride / kSquare;
  // The rows of each point's matrix.
  int64_t rows[kSquare] = {};
  Tile tiles[kMostTiles];

  Block(Map map, Range range) : count(range.end - range.begin) {
    assert(count <= kMostTiles);
    const int64_t down = ceil_div(map.height, 4), across = ceil_div(map.width, 4);
    const auto size = [](int64_t left) { return static_cast<int>(left < 2 ? 2 : least(left, 4)); };
    for (int64_t index = range.begin; index < range.end; ++index) {
      Tile& tile = tiles[index - range.begin];
      tile.image = index / (down * across);
      tile.top = index / across % down * 4;
      tile.left = index % across * 4;
      tile.height = size(map.height - tile.top);
      tile.width = size(map.width - tile.left);
      UNROLLED for (int i = 0; i < kPoints; ++i) {
        UNROLLED for (int j = 0; j < kPoints; ++j) {
          const int point = i * kPoints + j;
          tile.rows[point] = static_cast<int32_t>(point * point_stride + rows[point] * kPanel);
          rows[point] += has_point(tile.height, i) && has_point(tile.width, j);
        }
      }
    }
  }
};

// Calls Operation<height, width>::run(tile, arguments...) for each tile.
template <template <int, int> typename Operation, typename... Arguments>
void each_tile(const Block& block, const Arguments&... arguments) {
  constexpr decltype(&Operation<4, 4>::run) instances[3][3] = {
      {Operation<2, 2>::run, Operation<2, 3>::run, Operation<2, 4>::run},
      {Operation<3, 2>::run, Operation<3, 3>::run, Operation<3, 4>::run},
      {Operation<4, 2>::run, Operation<4, 3>::run, Operation<4, 4>::run}};
  for (const Tile* tile = block.tiles; tile != block.tiles + block.count; ++tile) {
    instances[tile->height - 2][tile->width - 2](*tile, arguments...);
  }
}

// The channels of a map that are transformed, and the panels that receive them.
struct Source {
  Map map;
  int64_t first;
  int64_t end;
  // As many zeros as the map has channels, which stand for the pixels outside it.
  const float* zeros;
  float* panels;
  int64_t panel_stride;
};

// Transforms the pixels of a tile, with a border of `Border` pixels around it.
template <typename Down, typename Across, int Border>
INLINED void gather(const Tile& tile, const Source source) {
  const Map map = source.map;
  const float* pixels[kPoints][kPoints];
  UNROLLED for (int i = 0; i < kPoints; ++i) {
    UNROLLED for (int j = 0; j < kPoints; ++j) {
      const int64_t row = tile.top + i - Border, column = tile.left + j - Border;
      const bool inside = row >= 0 && row < map.height && column >= 0 && column < map.width;
      pixels[i][j] =
          inside ? map.data + ((tile.image * map.height + row) * map.width + column) * map.channels : source.zeros;
    }
  }
  // The next tile is usually the one to the right.
  const int64_t next = 4 * map.channels;
  for (int64_t c = source.first; c < source.end; c += kLanes) {
    const Lanes lanes(source.end - c);
    float* to = source.panels + (c - source.first) / kPanel * source.panel_stride + c % kPanel;
    transform<Down, Across>(
        [&](int i, int j) {
          if (j >= 2 * Border) {
            __builtin_prefetch(pixels[i][j] + c + next, 0, 2);
          }
          return lanes.load(pixels[i][j] + c);
        },
        [&](int i, int j, Floats value) { store(to + tile.rows[i * kPoints + j], value); });
  }
}

template <int Height, int Width>
struct GatherInput {
  static void run(const Tile& tile, const Source& source) {
    gather<InputTransform<Height>, InputTransform<Width>, 1>(tile, source);
  }
};

template <int Height, int Width>
struct GatherOutputGradient {
  static void run(const Tile& tile, const Source& source) {
    gather<Evaluation<Height, Height>, Evaluation<Width, Width>, 0>(tile, source);
  }
};

// One panel of products, and the output channels that it becomes.
struct Destination {
  const float* products;
  int64_t first;
  int64_t height;
  int64_t width;
  Output y;
};

template <int Height, int Width>
struct ScatterOutput {
  static void run(const Tile& tile, const Destination& destination) {
    const auto [products, first, height, width, y] = destination;
    const int64_t rows = height - tile.top, columns = width - tile.left;
    const int64_t channels = y.channels, line = width * channels;
    const int64_t corner = (tile.image * height + tile.top) * line + tile.left * channels;
    for (int64_t c = first; c < least(first + kPanel, channels); c += kLanes) {
      const Lanes lanes(channels - c);
      const Floats bias = y.bias ? lanes.load(y.bias + c) : Floats{};
      const float *from = products + (c - first), *residual = y.residual;
      float* to = y.data;
      const bool rectifies = y.activation == Activation::kRelu;
      transform<Combination<Height, Height>, Combination<Width, Width>>(
          [&](int i, int j) { return load(from + tile.rows[i * kPoints + j]); },
          [&](int i, int j, Floats value) {
            if ((Height > 2 || i < rows) && (Width > 2 || j < columns)) {
              const int64_t at = corner + i * line + j * channels + c;
              __builtin_prefetch(to + at + 4 * channels, 1, 2);
              value += residual ? bias + lanes.load(residual + at) : bias;
              lanes.store(to + at, rectifies ? relu(value) : value);
            }
          });
    }
  }
};

} // namespace
} // namespace conv
