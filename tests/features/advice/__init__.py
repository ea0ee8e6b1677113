"""Each test causes a fault. The obedient operator of the test kit must then repair it by following the printed advice."""
