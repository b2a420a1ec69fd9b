0 0: a
2 1: voted
3 0: newer
