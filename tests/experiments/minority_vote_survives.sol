0 0: acknowledged
0 0: acknowledged
1 0: only on disk 0
0 0: acknowledged
1 0: only on disk 0
