module relet

go 1.22
