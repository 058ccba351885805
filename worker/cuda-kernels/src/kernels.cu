// The GPU kernels. NVRTC compiles this file once for each ELEMENT, the dtype of the activations. It includes no header,
// so users need no CUDA toolkit, and the fake GPU compiles it for the CPU.
//
// Every kernel has blocks of 256 threads, and one struct as its argument, which a Rust struct of the same name mirrors.
// Activations are channels_last, and arithmetic is float32. There are no atomics, so the same input gives the same bits.

#define FLOAT32 0
#define FLOAT16 1
#define BFLOAT16 2

#ifdef __CUDACC__
#define KERNEL(name, Argument) \
  extern "C" __global__ __launch_bounds__(256) void name(const __grid_constant__ Argument p)
#define FOR(index, count) _Pragma("unroll") for (int index = 0; index < (count); index++)

__device__ inline float widen(unsigned short bits) {
#if ELEMENT == FLOAT16
  float value;
  asm("cvt.f32.f16 %0, %1;" : "=f"(value) : "h"(bits));
  return value;
#else
  return __uint_as_float((unsigned)bits << 16);
#endif
}

// Rounds two values to the nearest 16-bit ones. The first goes into the low half.
__device__ inline unsigned narrow(float low, float high) {
  unsigned both = 0;
#if ELEMENT == FLOAT16
  asm("{ .reg .f16 a, b; cvt.rn.f16.f32 a, %1; cvt.rn.f16.f32 b, %2; mov.b32 %0, {a, b}; }"
      : "=r"(both) : "f"(low), "f"(high));
#elif ELEMENT == BFLOAT16
  asm("cvt.rn.bf16x2.f32 %0, %1, %2;" : "=r"(both) : "f"(high), "f"(low));
#endif
  return both;
}
#endif

constexpr int THREADS = 256;

// A Pack is eight neighbouring channels in memory, and a Vector is the same in float32.
struct alignas(16) Vector {
  float v[8];
};

#if ELEMENT == FLOAT32
using Element = float;
using Pack = Vector;
__device__ inline float decode(Element value) { return value; }
__device__ inline Element encode(float value) { return value; }
__device__ inline Vector unpack(const Pack& from) { return from; }
__device__ inline Pack pack(const Vector& from) { return from; }
#else
using Element = unsigned short;
struct alignas(16) Pack {
  unsigned pairs[4];
};
__device__ inline float decode(Element value) { return widen(value); }
__device__ inline Element encode(float value) { return (Element)narrow(value, 0); }
__device__ inline Vector unpack(const Pack& from) {
  Vector to;
  FOR(i, 8) to.v[i] = widen((Element)(from.pairs[i / 2] >> i % 2 * 16));
  return to;
}
__device__ inline Pack pack(const Vector& from) {
  Pack to;
  FOR(i, 4) to.pairs[i] = narrow(from.v[2 * i], from.v[2 * i + 1]);
  return to;
}
#endif

// ---- BatchNorm with its shortcut, ReLU and max pooling ----
//
// The grid is (parts, tiles of channels, ghost groups). A row is one pixel of one image, and the parts of a group divide
// its rows. One kernel writes each part's sums, and every block of the next kernel adds them up, which saves a launch.

constexpr int TILE = 32;
constexpr int LANES = TILE / 8;
constexpr int ROWS = THREADS / LANES;

// What `Norm::saved` holds for each group and channel.
enum Slot { INVERSE_STD, MEAN, UNBIASED_VARIANCE, BIAS_GRAD, WEIGHT_GRAD, SLOTS };

struct Norm {
  const Pack* x;
  // The output. In the backward pass, it is given only if there was a shortcut.
  Pack* y;
  const Pack* shortcut;
  // For each output of the pooling, the x that gave the maximum, and a byte with its place in the window.
  Pack* winners;
  unsigned long long* places;
  // The gradient of y is dy plus `more_dy`, if that is given.
  const Pack* dy;
  const Pack* more_dy;
  // If given, it receives the gradient before the ReLU.
  Pack* masked;
  Pack* dx;
  // [groups, tiles, parts, 2, TILE]
  float* partial;
  // [groups, SLOTS, channels]
  float* saved;
  const float *weight, *bias;
  // Given only if they are to be used in place of the batch's statistics.
  const float *running_mean, *running_var;
  // The last group takes the remaining images.
  int images, group_size;
  int height, width, channels;
  int relu;
  float epsilon;
};

__device__ inline int lane() { return threadIdx.x % LANES; }

__device__ inline int group_images(const Norm& p) {
  return blockIdx.z + 1 < gridDim.z ? p.group_size : p.images - blockIdx.z * p.group_size;
}

// This thread's eight channels in the rows of its group, in a tensor with `pixels` rows per image.
struct Column {
  long long first;
  int stride, rows;

  __device__ Column(const Norm& p, int pixels) : stride(p.channels / 8) {
    const int index = blockIdx.y * LANES + lane();
    first = (long long)blockIdx.z * p.group_size * pixels * stride + index;
    rows = index < stride ? group_images(p) * pixels : 0;
  }
  __device__ long long operator[](int row) const { return first + (long long)row * stride; }
};

// A thread loads `depth` rows before it uses the first, so that their latencies overlap.
#define FOR_BATCHES(column, depth) \
  for (int batch = blockIdx.x * ROWS + threadIdx.x / LANES; batch < (column).rows; batch += (depth) * gridDim.x * ROWS)
#define FOR_ROWS(column, depth) FOR(k, depth) if (const int row = batch + k * gridDim.x * ROWS; row < (column).rows)

// The channel whose coefficients this thread computes for the block, or -1.
__device__ inline int own_channel(const Norm& p) {
  const int channel = blockIdx.y * TILE + threadIdx.x;
  return threadIdx.x < TILE && channel < p.channels ? channel : -1;
}

__device__ inline float& saved(const Norm& p, Slot slot, int channel) {
  return p.saved[((long long)blockIdx.z * SLOTS + slot) * p.channels + channel];
}

__device__ inline float* partials(const Norm& p) {
  return p.partial + ((long long)blockIdx.z * gridDim.y + blockIdx.y) * gridDim.x * 2 * TILE;
}

// Sums two values per channel over the block's threads, and stores them as this part's sums.
__device__ inline void write_sums(const Norm& p, const Vector& a, const Vector& b) {
  // The padding avoids bank conflicts.
  __shared__ struct { Vector of[2 * LANES]; float padding[4]; } rows[ROWS];
  rows[threadIdx.x / LANES].of[lane()] = a;
  rows[threadIdx.x / LANES].of[LANES + lane()] = b;
  __syncthreads();
  if (threadIdx.x < 2 * TILE) {
    float sums[4] = {};
    FOR(row, ROWS) sums[row % 4] += rows[row].of[threadIdx.x / 8].v[threadIdx.x % 8];
    partials(p)[blockIdx.x * 2 * TILE + threadIdx.x] = (sums[0] + sums[1]) + (sums[2] + sums[3]);
  }
}

// Adds up the sums of all parts. Only the threads with an `own_channel` get them.
__device__ inline void read_sums(const Norm& p, float& a, float& b) {
  constexpr int WIDTH = 2 * LANES, SLICES = THREADS / WIDTH;
  __shared__ Vector slices[SLICES][WIDTH];
  Vector sum = {};
  for (unsigned part = threadIdx.x / WIDTH; part < gridDim.x; part += SLICES) {
    const Vector one = ((const Vector*)partials(p))[part * WIDTH + threadIdx.x % WIDTH];
    FOR(i, 8) sum.v[i] += one.v[i];
  }
  slices[threadIdx.x / WIDTH][threadIdx.x % WIDTH] = sum;
  __syncthreads();
  a = b = 0;
  if (threadIdx.x < TILE) {
    FOR(slice, SLICES) {
      a += slices[slice][threadIdx.x / 8].v[threadIdx.x % 8];
      b += slices[slice][LANES + threadIdx.x / 8].v[threadIdx.x % 8];
    }
  }
}

// Hands the values of each thread with an `own_channel` to the threads that compute that channel.
template <int N>
__device__ inline void share(const float (&own)[N], Vector (&to)[N]) {
  __shared__ Vector all[N][LANES];
  if (threadIdx.x < TILE) {
    FOR(n, N) all[n][threadIdx.x / 8].v[threadIdx.x % 8] = own[n];
  }
  __syncthreads();
  FOR(n, N) to[n] = all[n][lane()];
}

// The coefficients of a channel. The output before the shortcut is SCALE * x + SHIFT.
enum { SCALE, SHIFT, CENTRE = 2, SLOPE = 2, OFFSET };

template <int N>
__device__ inline void set_affine(const Norm& p, int channel, float mean, float inverse_std, float (&own)[N]) {
  own[SCALE] = p.weight[channel] * inverse_std;
  own[SHIFT] = fmaf(-mean, own[SCALE], p.bias[channel]);
}

template <int N>
__device__ inline float affine(const Vector (&c)[N], const Vector& x, int i) {
  return fmaf(x.v[i], c[SCALE].v[i], c[SHIFT].v[i]);
}

// Unlike fmaxf, this keeps a NaN.
__device__ inline float relu(float value) { return value < 0 ? 0 : value; }

// The sums are taken around the group's first row, so that a large mean costs no precision.
KERNEL(norm_statistics, Norm) {
  const Column column(p, p.height * p.width);
  const Vector origin = column.rows > 0 ? unpack(p.x[column[0]]) : Vector{};
  Vector sum = {}, squares = {};
  FOR_BATCHES(column, 6) {
    Pack xs[6];
    FOR_ROWS(column, 6) xs[k] = p.x[column[row]];
    FOR_ROWS(column, 6) {
      const Vector x = unpack(xs[k]);
      FOR(i, 8) {
        const float distance = x.v[i] - origin.v[i];
        sum.v[i] += distance;
        squares.v[i] += distance * distance;
      }
    }
  }
  write_sums(p, sum, squares);
}

// Completes and saves the statistics.
__device__ inline void forward_coefficients(const Norm& p, Vector (&c)[2]) {
  const int channel = own_channel(p), pixels = p.height * p.width;
  const long long first = (long long)blockIdx.z * p.group_size * pixels * p.channels;
  const float count = group_images(p) * pixels, origin = channel < 0 ? 0 : decode(((const Element*)p.x)[first + channel]);
  float sum = 0, squares = 0, own[2] = {};
  if (!p.running_mean) {
    read_sums(p, sum, squares);
  }
  if (channel >= 0) {
    const float distance = sum / count;
    const float mean = p.running_mean ? p.running_mean[channel] : origin + distance;
    const float variance = p.running_mean ? p.running_var[channel] : relu(squares / count - distance * distance);
    const float inverse_std = rsqrtf(variance + p.epsilon);
    set_affine(p, channel, mean, inverse_std, own);
    if (blockIdx.x == 0) {
      saved(p, INVERSE_STD, channel) = inverse_std;
      saved(p, MEAN, channel) = mean;
      saved(p, UNBIASED_VARIANCE, channel) = variance * (count / (count - 1));
    }
  }
  share(own, c);
}

KERNEL(norm_forward, Norm) {
  const Column column(p, p.height * p.width);
  Vector c[2];
  forward_coefficients(p, c);
  FOR_BATCHES(column, 4) {
    Pack xs[4], shortcuts[4];
    FOR_ROWS(column, 4) {
      xs[k] = p.x[column[row]];
      shortcuts[k] = p.shortcut ? p.shortcut[column[row]] : Pack{};
    }
    FOR_ROWS(column, 4) {
      const Vector x = unpack(xs[k]);
      Vector y = unpack(shortcuts[k]);
      FOR(i, 8) {
        y.v[i] += affine(c, x, i);
        y.v[i] = p.relu ? relu(y.v[i]) : y.v[i];
      }
      p.y[column[row]] = pack(y);
    }
  }
}

// BatchNorm, ReLU, and a 3x3 max pooling with stride 2 and padding 1. As in libtorch, the first maximum wins.
KERNEL(norm_pool_forward, Norm) {
  const int height = (p.height + 1) / 2, width = (p.width + 1) / 2;
  const Column inputs(p, p.height * p.width), outputs(p, height * width);
  Vector c[2];
  forward_coefficients(p, c);
  FOR_BATCHES(outputs, 1) {
    const int image = batch / (height * width), top = batch / width % height * 2 - 1, left = batch % width * 2 - 1;
    // A position in the padding repeats the nearest one inside, which is in the window too.
    Pack xs[9];
    unsigned at[9];
    FOR(k, 9) {
      const int h = min(max(top + k / 3, 0), p.height - 1), w = min(max(left + k % 3, 0), p.width - 1);
      xs[k] = p.x[inputs[(image * p.height + h) * p.width + w]];
      at[k] = (h - top) * 3 + w - left;
    }
    Vector best, winner;
    unsigned places[8];
    FOR(k, 9) {
      const Vector x = unpack(xs[k]);
      FOR(i, 8) {
        const float y = affine(c, x, i);
        if (k == 0 || y > best.v[i] || y != y) {
          best.v[i] = y, winner.v[i] = x.v[i], places[i] = at[k];
        }
      }
    }
    unsigned long long bytes = 0;
    FOR(i, 8) {
      best.v[i] = relu(best.v[i]);
      bytes |= (unsigned long long)places[i] << 8 * i;
    }
    p.y[outputs[batch]] = pack(best);
    p.winners[outputs[batch]] = pack(winner);
    p.places[outputs[batch]] = bytes;
  }
}

// Sums the gradient before the ReLU, and its product with the centred input. After a pooling, x is the winners.
KERNEL(norm_gradient_sums, Norm) {
  const Column column(p, p.height * p.width);
  float own[3] = {};
  if (const int channel = own_channel(p); channel >= 0) {
    own[CENTRE] = saved(p, MEAN, channel);
    set_affine(p, channel, own[CENTRE], saved(p, INVERSE_STD, channel), own);
  }
  Vector c[3], sum = {}, products = {};
  share(own, c);
  FOR_BATCHES(column, 3) {
    Pack xs[3], ys[3], dys[3], more_dys[3];
    FOR_ROWS(column, 3) {
      xs[k] = p.x[column[row]];
      dys[k] = p.dy[column[row]];
      ys[k] = p.y ? p.y[column[row]] : Pack{};
      more_dys[k] = p.more_dy ? p.more_dy[column[row]] : Pack{};
    }
    FOR_ROWS(column, 3) {
      const Vector x = unpack(xs[k]), y = unpack(ys[k]), more = unpack(more_dys[k]);
      Vector g = unpack(dys[k]);
      FOR(i, 8) {
        g.v[i] = p.relu && (p.y ? y.v[i] : affine(c, x, i)) <= 0 ? 0 : g.v[i] + more.v[i];
        sum.v[i] += g.v[i];
        products.v[i] += g.v[i] * (x.v[i] - c[CENTRE].v[i]);
      }
      if (p.masked) {
        p.masked[column[row]] = pack(g);
      }
    }
  }
  write_sums(p, sum, products);
}

// Saves the parameters' gradients. With the gradient g before the ReLU, dx is SCALE * g + SLOPE * x + OFFSET.
__device__ inline void backward_coefficients(const Norm& p, Vector (&c)[4]) {
  const int channel = own_channel(p);
  const float count = group_images(p) * p.height * p.width;
  float sum, products, mean = 0, inverse_std = 0, own[4] = {};
  if (channel >= 0) {
    mean = saved(p, MEAN, channel), inverse_std = saved(p, INVERSE_STD, channel);
    set_affine(p, channel, mean, inverse_std, own);
  }
  read_sums(p, sum, products);
  if (channel >= 0 && blockIdx.x == 0) {
    saved(p, BIAS_GRAD, channel) = sum;
    saved(p, WEIGHT_GRAD, channel) = products * inverse_std;
  }
  if (!p.running_mean) {
    own[SLOPE] = -own[SCALE] * inverse_std * inverse_std * products / count;
    own[OFFSET] = -own[SCALE] * sum / count - own[SLOPE] * mean;
  }
  share(own, c);
}

__device__ inline Pack input_gradient(const Vector (&c)[4], const Vector& x, Vector g) {
  FOR(i, 8) g.v[i] = fmaf(c[SCALE].v[i], g.v[i], fmaf(c[SLOPE].v[i], x.v[i], c[OFFSET].v[i]));
  return pack(g);
}

KERNEL(norm_backward, Norm) {
  const Column column(p, p.height * p.width);
  const Pack* gradients = p.masked ? p.masked : p.dy;
  Vector c[4];
  backward_coefficients(p, c);
  FOR_BATCHES(column, 4) {
    Pack xs[4], gs[4];
    FOR_ROWS(column, 4) xs[k] = p.x[column[row]], gs[k] = gradients[column[row]];
    FOR_ROWS(column, 4) {
      const Vector x = unpack(xs[k]);
      Vector g = unpack(gs[k]);
      FOR(i, 8) g.v[i] = p.relu && !p.masked && affine(c, x, i) <= 0 ? 0 : g.v[i];
      p.dx[column[row]] = input_gradient(c, x, g);
    }
  }
}

// A thread takes a square of 2x2 inputs, which lies in four windows of the pooling.
KERNEL(norm_pool_backward, Norm) {
  const int height = (p.height + 1) / 2, width = (p.width + 1) / 2;
  const Column inputs(p, p.height * p.width), outputs(p, height * width);
  Vector c[4];
  backward_coefficients(p, c);
  FOR_BATCHES(outputs, 1) {
    const int image = batch / (height * width), h = batch / width % height, w = batch % width;
    Pack xs[4] = {}, gs[4] = {};
    unsigned long long places[4] = {};
    const auto input = [&](int k) { return inputs[(image * p.height + 2 * h + k / 2) * p.width + 2 * w + k % 2]; };
    const auto is_inside = [&](int k) { return 2 * h + k / 2 < p.height && 2 * w + k % 2 < p.width; };
    FOR(k, 4) {
      if (is_inside(k)) {
        xs[k] = p.x[input(k)];
      }
      if (h + k / 2 < height && w + k % 2 < width) {
        gs[k] = p.masked[outputs[batch + k / 2 * width + k % 2]];
        places[k] = p.places[outputs[batch + k / 2 * width + k % 2]];
      }
    }
    FOR(k, 4) {
      Vector g = {};
      FOR(window, 4) {
        const int down = k / 2 + 1 - window / 2 * 2, right = k % 2 + 1 - window % 2 * 2;
        if (down >= 0 && right >= 0) {
          const Vector of_window = unpack(gs[window]);
          FOR(i, 8) g.v[i] += (int)(places[window] >> 8 * i & 255) == down * 3 + right ? of_window.v[i] : 0;
        }
      }
      if (is_inside(k)) {
        p.dx[input(k)] = input_gradient(c, unpack(xs[k]), g);
      }
    }
  }
}

struct GroupSum {
  const float* saved;
  float* to[2];
  int channels;
};

struct GroupSums {
  GroupSum layers[64];
  int groups, slot;
  float kept, factor;
};

// Computes to[k] = kept * to[k] + factor * (the sum of slot + k over the groups), for the running statistics or the
// parameters' gradients of several layers. The grid is (channels / 256, layers, 2).
KERNEL(sum_over_groups, GroupSums) {
  const GroupSum& layer = p.layers[blockIdx.y];
  if (const int channel = blockIdx.x * THREADS + threadIdx.x; channel < layer.channels) {
    float sum = 0, &to = layer.to[blockIdx.z][channel];
    for (long long group = 0; group < p.groups; group++) {
      sum += layer.saved[(group * SLOTS + p.slot + blockIdx.z) * layer.channels + channel];
    }
    to = (p.kept == 0 ? 0 : p.kept * to) + p.factor * sum;
  }
}

// ---- The input ----

struct Gather {
  // [all images, layers, from_height, from_width, 3]. Channel c is in layer c / 3.
  const unsigned char* pixels;
  // Which images to take, or null for the first ones.
  const long long* indices;
  // [images, 5, 2], or null: the fields of the image loader's `Warp`.
  const float* warps;
  const float *scale, *shift;
  // [images, height, width, channels]
  Element* to;
  int images, layers, from_height, from_width, height, width, channels;
};

// Gathers, warps and normalises images. The warp is that of `grid_sample` with bilinear interpolation.
KERNEL(gather_images, Gather) {
  const int pixel = blockIdx.x * THREADS + threadIdx.x, layer_bytes = p.from_height * p.from_width * 3;
  if (pixel >= p.height * p.width) {
    return;
  }
  for (long long image = blockIdx.y; image < p.images; image += gridDim.y) {
    int low[2] = {pixel % p.width, pixel / p.width}, high[2] = {};
    float fraction[2] = {};
    if (p.warps) {
      const float column = low[0] - (p.width - 1) / 2.f, row = low[1] - (p.height - 1) / 2.f;
      FOR(axis, 2) {
        const float* warp = p.warps + image * 10 + axis;
        const int side = axis == 0 ? p.from_width : p.from_height;
        const float unit = fminf(fmaxf(warp[0] * column + (warp[2] * row + warp[4]), warp[6]), warp[8]);
        const float position = fminf(fmaxf(((unit + 1) * side - 1) / 2, 0), side - 1);
        low[axis] = (int)position;
        high[axis] = min(low[axis] + 1, side - 1);
        fraction[axis] = position - low[axis];
      }
    }
    const unsigned char* from = p.pixels + (p.indices ? p.indices[image] : image) * p.layers * layer_bytes;
    for (int c = 0; c < p.channels; c++) {
      const auto at = [&](int x, int y) -> float { return from[c / 3 * layer_bytes + (y * p.from_width + x) * 3 + c % 3]; };
      const auto along = [&](int y) { return at(low[0], y) + fraction[0] * (at(high[0], y) - at(low[0], y)); };
      const float value = p.warps ? along(low[1]) + fraction[1] * (along(high[1]) - along(low[1])) : at(low[0], low[1]);
      p.to[(image * p.height * p.width + pixel) * p.channels + c] = encode(fmaf(value, p.scale[c], p.shift[c]));
    }
  }
}

struct Squares {
  // [images, height, width, channels] with at most 4 channels, in float32 or as Elements.
  const void* from;
  // [images, rows, columns, 2, 2, 4]
  Pack* to;
  int is_float;
  int images, height, width, channels;
  // The number of zeros before the first row and the first column.
  int padding;
  int rows, columns;
};

// Moves each square of 2x2 pixels into 16 channels (space to depth). A thread writes half of a square.
KERNEL(to_squares, Squares) {
  const int half = blockIdx.x * THREADS + threadIdx.x, halves = 2 * p.rows * p.columns;
  const int h = half / 2 / p.columns * 2 + half % 2 - p.padding, left = half / 2 % p.columns * 2 - p.padding;
  for (long long image = blockIdx.y; image < p.images && half < halves; image += gridDim.y) {
    Vector values = {};
    FOR(i, 8) {
      if (const int w = left + i / 4; h >= 0 && h < p.height && w >= 0 && w < p.width && i % 4 < p.channels) {
        const long long at = ((image * p.height + h) * p.width + w) * p.channels + i % 4;
        values.v[i] = p.is_float ? ((const float*)p.from)[at] : decode(((const Element*)p.from)[at]);
      }
    }
    p.to[image * halves + half] = pack(values);
  }
}

// ---- Adam and AdamW, for many parameters in one launch ----

#if ELEMENT == FLOAT32
constexpr int PER_THREAD = 4;

struct AdamParameter {
  float* values;
  const float* grad;
  float *exp_avg, *exp_avg_sq, *step;
  const float* learning_rate;
  int size, first_block;
  // The weight decay of Adam, and that of AdamW.
  float penalty, decay;
};

struct Adam {
  AdamParameter parameters[192];
  // If it is given and not 0, the step is skipped.
  const float* found_inf;
  int count;
  // One minus each beta, which float32 holds more exactly than the betas.
  float rest1, rest2;
  float epsilon;
};

KERNEL(adam_count, Adam) {
  if ((int)threadIdx.x < p.count && !(p.found_inf && *p.found_inf != 0)) {
    *p.parameters[threadIdx.x].step += 1;
  }
}

KERNEL(adam_update, Adam) {
  if (p.found_inf && *p.found_inf != 0) {
    return;
  }
  int index = 0;
  for (int stride = 128; stride > 0; stride /= 2) {
    index += index + stride < p.count && p.parameters[index + stride].first_block <= (int)blockIdx.x ? stride : 0;
  }
  const AdamParameter& t = p.parameters[index];
  const int first = (blockIdx.x - t.first_block) * THREADS * PER_THREAD + threadIdx.x;
  float w[PER_THREAD], g[PER_THREAD], m[PER_THREAD], v[PER_THREAD];
  FOR(k, PER_THREAD) if (const int at = first + k * THREADS; at < t.size) {
    w[k] = t.values[at], g[k] = t.grad[at], m[k] = t.exp_avg[at], v[k] = t.exp_avg_sq[at];
  }
  const float rate = *t.learning_rate, step = *t.step;
  const float step_size = rate / -expm1f(step * log1pf(-p.rest1)), correction = rsqrtf(-expm1f(step * log1pf(-p.rest2)));
  FOR(k, PER_THREAD) if (const int at = first + k * THREADS; at < t.size) {
    g[k] += t.penalty * w[k];
    m[k] += p.rest1 * (g[k] - m[k]);
    v[k] += p.rest2 * (g[k] * g[k] - v[k]);
    t.values[at] = w[k] - rate * t.decay * w[k] - step_size * m[k] / (sqrtf(v[k]) * correction + p.epsilon);
    t.exp_avg[at] = m[k];
    t.exp_avg_sq[at] = v[k];
  }
}
#endif
