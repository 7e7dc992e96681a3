sum: sum.c

check: sum
	test "$$(./sum 2 3)" = 5
	@echo all tests passed
