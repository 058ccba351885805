"""Prints the CPU seconds of a timm model's training step as JSON, from which frameworks.py plans its schedules. It also
leaves the pretrained weights in Hugging Face's cache, so that no framework spends its time on the download.
"""

import argparse
import json
import time

import timm  # type: ignore[import-not-found]
import torch  # type: ignore[import-not-found]

BATCH = 16
SIZE = 96


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", help="timm's name of the backbone")
    model = timm.create_model(parser.parse_args().model, pretrained=True, num_classes=10)
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-6)
    images = torch.randn(BATCH, 3, SIZE, SIZE)
    passes: list[float] = []
    updates: list[float] = []
    for _ in range(3):
        began = time.process_time()
        model(images).mean().backward()
        computed = time.process_time()
        optimizer.step()
        optimizer.zero_grad()
        passes.append(computed - began)
        updates.append(time.process_time() - computed)
    print(json.dumps({"per_pixel": min(passes) / (BATCH * SIZE**2), "update": min(updates)}))


if __name__ == "__main__":
    main()
