"""The GPU benchmark's jobs and steps in PyTorch. The last line of the output has the results as JSON.

Levels:
  usual     a DataLoader with all cores, bf16, channels_last and fused Adam
  tuned     the images are decoded once and stay on the GPU, and a whole step is one CUDA graph
  compiled  tuned, with torch.compile

The peer does less than the product: it has no fit of the head, no ghost or precise BatchNorm, no search for duplicates
and no report, and it drops the last partial batch of an epoch.

This module does not import torch, so that the images are decoded and CUDA starts during that import.
"""

import argparse
import ctypes
import json
import os
import threading
from pathlib import Path

from peer_images import Images


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--level", choices=["usual", "tuned", "compiled"], required=True)
    parser.add_argument("--device", choices=["cuda", "cpu"], default="cuda")
    parser.add_argument("--image-size", type=int, default=224)
    parser.add_argument("--batch-size", type=int, required=True)
    commands = parser.add_subparsers(dest="command", required=True)

    job = commands.add_parser("job", help="fine-tune ResNet18, with checkpoints in the working directory")
    job.add_argument("--recipe", choices=["default", "notebook"], required=True)
    job.add_argument("--epochs", type=int, required=True)
    job.add_argument("--data", type=Path, required=True)
    job.add_argument("--weights", type=Path, required=True)
    job.add_argument("--search", action="store_true", help="set cudnn.benchmark")

    steps = commands.add_parser("steps", help="compile, print `ready`, wait for a line of input, and time steps")
    steps.add_argument("--model", choices=["resnet18", "resnet50"], required=True)
    return parser.parse_args()


def create_context() -> None:
    """Creates the CUDA context that torch will use. The calls release the GIL."""
    driver = ctypes.CDLL("libcuda.so.1")
    driver.cuInit(0)
    driver.cuDevicePrimaryCtxRetain(ctypes.byref(ctypes.c_void_p()), 0)


def main() -> None:
    args = arguments()
    images = Images(args.data, args.image_size) if args.command == "job" else None
    if images and args.level != "usual":
        images.start_decoding()
        if args.device == "cuda":
            threading.Thread(target=create_context).start()

    import peer_training

    results = peer_training.job(args, images) if images else peer_training.steps(args)
    print(json.dumps(results), flush=True)
    # Every file is written, and the interpreter's shutdown is slow.
    os._exit(0)


if __name__ == "__main__":
    main()
