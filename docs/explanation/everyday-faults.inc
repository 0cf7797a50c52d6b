| Total | Unisono | Corosync |
|---|--:|--:|
| Losses of quorum with one daemon only, while delivering | 0 | 3 |
| Seconds with two quorate sides | 23.5 | 91.9 |
| Node-seconds without quorum | 306.1 | 524.4 |
| Seconds without deliveries under loss and bulk traffic | 0.9 | 410.1 |
| Longer waits after stops, stuck clients or narrow paths | 0 | 11 |
| Nodes that deliver again with the other daemon only | 0 | 0 |

These are 60 schedules from seed 1315675676, against Corosync 3.1.7. They ran 8 at a time on 2 cores (AMD EPYC), with a load average of up to 15.6.
Losses of quorum with Unisono only that followed a stall, and so are not in the first row: 0.
