| Total | Unisono | Corosync | Target |
|---|--:|--:|---|
| Losses of quorum with one daemon only, while delivering | 6 | 0 | 0: **missed** |
| Seconds with two quorate sides | 13.7 | 16.1 | At most 100% of Corosync's: met |
| Node-seconds without quorum | 262.6 | 51.8 | At most 100% of Corosync's: **missed** |
| Seconds without deliveries under loss and bulk traffic | 20.4 | 128.6 | At most 10% of Corosync's: **missed** |

These are 7 schedules from seed 2, against Corosync 3.1.7. They ran 8 at a time on 2 cores, with a load average of up to 23.9.
Losses of quorum with Unisono only that followed a stall, and so are not in the first row: 1.
