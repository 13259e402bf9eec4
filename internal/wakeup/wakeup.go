// Package wakeup tells a loop that it has work, without waiting for the loop.
package wakeup

// Send wakes the goroutine that receives from c, and never blocks. Give c a capacity of one: a
// wake-up is then kept until the receiver is ready, and further wake-ups merge with it.
func Send(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
