// Package demo is a scratch cluster to play with. One small language of commands drives it: typed at
// the prompt of "starling demo", sent by the buttons of its [Console], or quoted in the lessons of the tour.
//
// The nodes know nothing of this. The buttons are served by the process that started them, and no
// command names a file, a program or an address.
package demo
