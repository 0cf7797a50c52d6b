"""Virtual machine fencing, compatible with fence_virt."""
