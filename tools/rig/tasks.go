package rig

import "sync"

// Tasks runs functions concurrently.
type Tasks struct{ sync.WaitGroup }

// Start runs the task in the background.
func (t *Tasks) Start(task func()) {
	t.Add(1)
	go func() {
		defer t.Done()
		task()
	}()
}

// Parallel runs work for 0 to count-1 at the same time, and waits for all of them.
func Parallel(count int, work func(i int)) {
	var tasks Tasks
	for i := 0; i < count; i++ {
		i := i
		tasks.Start(func() { work(i) })
	}
	tasks.Wait()
}
