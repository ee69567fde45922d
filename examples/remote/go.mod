module worker

go 1.22

require relet v0.0.0

replace relet => ../../clients/go
