// Package chaos is "starling lab chaos": the simulator's clients and oracle, on real processes in real time.
//
// A seed decides the plan, which is a scenario of the simulator, but not what comes of it: real runs
// do not replay. So a run leaves a [Report] with its whole history, which can be judged again.
//
// A run has three parts. Clients work while faults strike; the faults end and the cluster must
// heal; every owner's copy of every key is read.
package chaos
