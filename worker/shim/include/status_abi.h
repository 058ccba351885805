// The return type of every fallible shim function. src/lib.rs declares the same struct.
#pragma once

#include <cstdint>

enum StatusKind : int32_t {
  kOk = 0,
  // A library call failed, and the message is the library's. Each shim defines its own kinds from 2 up.
  kFailed = 1,
};

struct Status {
  int32_t kind;
  // NULL when kind is kOk; otherwise from strdup, and freed by the caller.
  char* message;
};
