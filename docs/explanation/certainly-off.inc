<!-- Written by tools/generate_fencing.py from unisono._fencing.core.decision; do not edit. -->
| situation of the machine | request | what happens |
|---|---|---|
| it runs on `kvm2` | off | switched off on `kvm2`; then all are asked again |
| it moves from `kvm2` to `kvm1`, or both claim it | off | switched off on `kvm1` and `kvm2`; then all are asked again |
| no host has it running; one question | off | all are asked again |
| the same after a second question | off | answer: done |
| `kvm2` was lost, and its fencing is not confirmed | off | nobody answers |
| `kvm2` was fenced, came back, and was lost again | off | nobody answers |
| `kvm2` was lost, and fenced after that | off | answer: done |
| the same, its status | status | answer: it is off |
| `kvm2` was fenced, and is back | reboot | answer: done |
| `unisono-fenced` on `kvm2` was stopped while nothing ran there | off | answer: done |
| `unisono-fenced` on `kvm2` has died, and the host lives | off | nobody answers |
| the hypervisor of `kvm2` does not answer | off | nobody answers |
| it runs on `kvm1`, while another host is lost | off | switched off on `kvm1`; then all are asked again |
| `kvm1` has switched it off for this request, while another host is lost | off | answer: done |
| this part of the cluster has no quorum | off | nobody answers |
| no host has ever had it | off | answer: failed |
| the same with `unknown = "off"` | off | answer: done |
| two machines have this name | off | answer: failed |
