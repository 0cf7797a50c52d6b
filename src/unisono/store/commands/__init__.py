"""The commands `unisono member`, `data`, `lock` and `auth credentials`."""
