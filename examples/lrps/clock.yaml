# Two processes that write the time. They need only a shell, and have no health check.
#
#   capstan lrp apply examples/lrps/clock.yaml
#   capstan lrp logs clock --follow
#   capstan lrp kill clock 0          # another instance takes its place
#   capstan lrp rm clock
name: clock
instances: 2
run: while sleep 1; do date; done
