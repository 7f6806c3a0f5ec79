// Package leaseexec runs a command under a lease, and ends the command and its descendants before
// the lease expires, even if the process that holds the lease is killed or stopped.
//
// A process that has received SIGKILL or SIGSTOP can do nothing for its children, so the holder of
// the lease ([Run]) does not start the command itself. It starts a guard ([Serve]), which starts
// the command and then moves to a session of its own, beyond the reach of signals from the terminal
// and of signals to the holder's process group. The holder sends the guard a new deadline whenever
// it renews the lease.
//
// On Linux the command stays in the holder's process group. Terminals, job control and pipelines
// therefore treat it as if the shell had started it. The guard is a subreaper, so descendants whose
// parents have exited remain its descendants, and it finds them all in /proc.
//
// Other Unix systems can address descendants only as a process group. There the command gets its
// own group, unless the holder has a terminal, which only one group can use at a time. In that case
// the guard ends the command but not its descendants. Outside Unix there is no guard.
//
// # Guarantees
//
//  1. When the deadline passes, the lease is lost, or the holder dies, the command and its
//     descendants receive SIGTERM. Those that remain receive SIGKILL no later than [Options.Grace]
//     after the deadline.
//  2. When the command exits, its remaining descendants are ended in the same way, except for
//     daemons, which have started their own sessions. Run returns only when they are gone.
//  3. If the guard dies, the holder kills the command and its descendants at once.
//  4. The command receives a signal once, whether it was sent to the holder or to the holder's
//     process group. If the holder was started with SIGHUP or SIGINT ignored, so is the command.
//  5. The command inherits the holder's open files, and no others.
//
// # Requirements
//
// The machine must not be suspended, the holder and the guard must not both be killed or stopped,
// and their user must be allowed to send signals to the descendants. A process may call Run only
// once at a time, and must not wait for other children until Run returns.
package leaseexec
