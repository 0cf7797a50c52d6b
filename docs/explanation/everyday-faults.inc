| Total | Unisono | Corosync |
|---|--:|--:|
| Losses of quorum with one daemon only, while delivering | 0 | 0 |
| Seconds with two quorate sides | 38.4 | 137.7 |
| Node-seconds without quorum | 346.9 | 706.8 |
| Seconds without deliveries under loss and bulk traffic | 9.4 | 528.9 |
| Longer waits after stops, stuck clients or narrow paths | 0 | 8 |
| Nodes that deliver again with the other daemon only | 0 | 7 |

These are 60 schedules from seed 1957549518, against Corosync 3.1.7. They ran 8 at a time on 2 cores, with a load average of up to 23.6.
Losses of quorum with Unisono only that followed a stall, and so are not in the first row: 1.
