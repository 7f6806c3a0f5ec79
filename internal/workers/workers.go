package workers

import (
	"sync"
	"time"
)

const (
	// maxIdle is how many goroutines a pool keeps for later tasks.
	maxIdle = 64
	// keepFor is how long at most, so that those of a burst do not stay for good.
	keepFor = 30 * time.Second
)

// Task is work for a [Pool].
type Task interface{ Run() }

// Func is a function as a [Task].
type Func func()

// Run calls f.
func (f Func) Run() { f() }

// Pool runs tasks concurrently. The zero Pool is closed: it starts a goroutine for each
// task. It is safe for concurrent use.
type Pool struct {
	running sync.WaitGroup

	mu   sync.Mutex
	open bool
	idle []chan Task // the most recently used is last, and is used first
	trim *time.Timer // ends the idle ones; nil if none was kept since it did
}

// Open makes the pool keep idle goroutines until [Pool.Close].
func (p *Pool) Open() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.open = true
}

// Close ends the idle goroutines. The others end with their tasks.
func (p *Pool) Close() {
	p.mu.Lock()
	p.open = false
	p.mu.Unlock()
	p.endIdle()
}

func (p *Pool) endIdle() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, next := range p.idle {
		close(next)
	}
	if p.trim != nil {
		p.trim.Stop()
	}
	p.idle, p.trim = nil, nil
}

// Wait waits for the goroutines of a closed pool, after the last call of [Pool.Go].
func (p *Pool) Wait() { p.running.Wait() }

// Go runs t on an idle goroutine, or on a new one. It does not block.
func (p *Pool) Go(t Task) {
	p.mu.Lock()
	if last := len(p.idle) - 1; last >= 0 {
		next := p.idle[last]
		p.idle = p.idle[:last]
		p.mu.Unlock()
		next <- t
		return
	}
	p.mu.Unlock()
	// Through the channel, so that the goroutine does not keep its first task alive.
	next := make(chan Task, 1)
	next <- t
	p.running.Go(func() { p.work(next) })
}

func (p *Pool) work(next chan Task) {
	for t := range next {
		t.Run()
		if !p.keep(next) {
			return
		}
	}
}

// keep adds a goroutine to the idle ones, unless it is to end.
func (p *Pool) keep(next chan Task) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.open || len(p.idle) == maxIdle {
		return false
	}
	p.idle = append(p.idle, next)
	if p.trim == nil {
		p.trim = time.AfterFunc(keepFor, p.endIdle)
	}
	return true
}
