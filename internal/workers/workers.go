package workers

import (
	"sync"
	"time"
)

const (
	// maxIdle is the maximum number of idle goroutines in a pool.
	maxIdle = 64
	// idleTimeout is the maximum time that a goroutine stays idle, so that goroutines started
	// during a burst eventually exit.
	idleTimeout = 30 * time.Second
)

// Task is a unit of work that a [Pool] runs.
type Task interface{ Run() }

// Func adapts a function to the [Task] interface.
type Func func()

// Run calls f.
func (f Func) Run() { f() }

// Pool runs tasks concurrently. The zero value is a closed pool, which starts a new goroutine for
// each task. A Pool is safe for concurrent use.
type Pool struct {
	running sync.WaitGroup

	mu   sync.Mutex
	open bool
	idle []chan Task // stack of idle goroutines; the most recently used is on top
	// trim stops the idle goroutines. It is nil if no goroutine has become idle since it last
	// fired.
	trim *time.Timer
}

// Open makes the pool keep idle goroutines until [Pool.Close].
func (p *Pool) Open() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.open = true
}

// Close stops the idle goroutines. Busy goroutines exit when their tasks finish.
func (p *Pool) Close() {
	p.mu.Lock()
	p.open = false
	p.mu.Unlock()
	p.stopIdle()
}

func (p *Pool) stopIdle() {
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

// Wait waits for all goroutines to exit. It must be called after [Pool.Close] and after the last
// call to [Pool.Go].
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

	// Pass the task through the channel. If the closure captured it, the goroutine would keep its
	// first task from being garbage collected.
	next := make(chan Task, 1)
	next <- t
	p.running.Go(func() { p.work(next) })
}

func (p *Pool) work(next chan Task) {
	for t := range next {
		t.Run()
		if !p.markIdle(next) {
			return
		}
	}
}

// markIdle adds a goroutine to the idle list. It returns false if the goroutine should exit
// instead.
func (p *Pool) markIdle(next chan Task) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	if !p.open || len(p.idle) == maxIdle {
		return false
	}

	p.idle = append(p.idle, next)
	if p.trim == nil {
		p.trim = time.AfterFunc(idleTimeout, p.stopIdle)
	}
	return true
}

// A Group tracks tasks that outlive the request that started them, and has a pool to run them on.
// Unlike a [sync.WaitGroup], it rejects new tasks once it is closed. The zero value is ready for
// use.
type Group struct {
	Pool Pool

	mu     sync.Mutex
	closed bool
	tasks  sync.WaitGroup
}

// Start registers n tasks, or returns false if g is closed. Each task must be ended with Done.
func (g *Group) Start(n int) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	if !g.closed {
		g.tasks.Add(n)
	}
	return !g.closed
}

// Done ends n tasks.
func (g *Group) Done(n int) { g.tasks.Add(-n) }

// Spawn runs f, which must belong to a registered task, on the pool.
func (g *Group) Spawn(f Func) { g.Pool.Go(f) }

// CloseAndWait closes g, and waits until its tasks have ended.
func (g *Group) CloseAndWait() {
	g.mu.Lock()
	g.closed = true
	g.mu.Unlock()
	g.tasks.Wait()
}
