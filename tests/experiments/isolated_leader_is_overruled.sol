disk 0, during the partition
0 0: acknowledged
1 0: only on disk 0
disk 1, during the partition
0 0: acknowledged
1 1: decided by the majority
disk 0, after the partition
0 0: acknowledged
1 1: decided by the majority
