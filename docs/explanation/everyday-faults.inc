| Total | Unisono | Corosync | Target |
|---|--:|--:|---|
| Losses of quorum with one daemon only, while delivering | 0 | 0 | 0: met |
| Seconds with two quorate sides | 18.1 | 32.7 | At most 100% of Corosync's: met |
| Node-seconds without quorum | 54.5 | 110.2 | At most 100% of Corosync's: met |
| Seconds without deliveries under loss and bulk traffic | 36.7 | 206.8 | At most 10% of Corosync's: **missed** |

These are 16 schedules from seed 775768288, against Corosync 3.1.7. They ran 8 at a time on 2 cores, with a load average of up to 19.1.
Losses of quorum with Unisono only that followed a stall, and so are not in the first row: 0.
