package main

import (
	"fmt"
	"os"
	"sync"
	"time"
)

// progress counts the successful writes of all loops and keeps the longest gap between two.
type progress struct {
	sync.Mutex
	writes uint64
	last   time.Time
	gapMax time.Duration
}

func (p *progress) add() {
	p.Lock()
	defer p.Unlock()
	now := time.Now()
	if gap := now.Sub(p.last); p.writes > 0 && gap > p.gapMax {
		p.gapMax = gap
	}
	p.writes++
	p.last = now
}

// show prints the count on standard error until the process ends.
func (p *progress) show(every time.Duration) {
	for range time.Tick(every) {
		p.Lock()
		writes := p.writes
		p.Unlock()
		fmt.Fprintln(os.Stderr, writes)
	}
}
