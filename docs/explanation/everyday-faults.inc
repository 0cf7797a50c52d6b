| Total | Unisono | Corosync | Target |
|---|--:|--:|---|
| Losses of quorum with one daemon only, while delivering | 0 | 0 | 0: met |
| Seconds with two quorate sides | 35.1 | 76.2 | At most 100% of Corosync's: met |
| Node-seconds without quorum | 202.7 | 489.8 | At most 100% of Corosync's: met |
| Seconds without deliveries under loss and bulk traffic | 9.1 | 751.2 | At most 10% of Corosync's: met |

These are 60 schedules from seed 959748510, against Corosync 3.1.7. They ran 8 at a time on 2 cores, with a load average of up to 17.1.
Losses of quorum with Unisono only that followed a stall, and so are not in the first row: 0.
