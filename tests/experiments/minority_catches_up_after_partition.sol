disk 3, during the partition
0 0: before the partition
disk 3, after the partition
0 0: before the partition
1 0: before the power failure
2 0: after the power failure
disk 4, after the partition
0 0: before the partition
1 0: before the power failure
2 0: after the power failure
