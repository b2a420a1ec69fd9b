0 0: before the fault
0 0: before the fault
1 0: after the fault
