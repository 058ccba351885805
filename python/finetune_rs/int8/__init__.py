"""The part of `coordinator export --int8` that needs ONNX Runtime. The coordinator scores the results and chooses."""
