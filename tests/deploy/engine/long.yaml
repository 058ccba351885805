# A run that does not end by itself while the test disturbs it.
services:
  coordinator:
    environment:
      FINETUNE_EPOCHS: "1000"
      FINETUNE_PATIENCE: "1000"
