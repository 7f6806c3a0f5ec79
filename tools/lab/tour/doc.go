// Package tour is "starling lab tour". Each lesson is a file in lessons/, which is taught in the
// terminal by a [Guide], and checked and turned into docs/tour.md by [Lesson.Record].
//
// A lesson is Markdown with a few more kinds of paragraphs. The first describes its cluster:
//
//	# The title
//	nodes 4
//	set hints_enabled=false    a setting of all nodes
//	key orders/                {key} will stand for a key with this prefix that n1, n2 and n3 own
//
// A question, whose answer is revealed after the next command:
//
//	? What will the read return?
//	- A wrong answer.
//	+ The right one.
//
// A command of package demo, and what the lesson claims about its output. A claim is a regular
// expression, in which ^ and $ match at each line and one space stands for any number:
//
//	$ get carts/ours
//	= ^200 OK        must match
//	! milk           must not
//	~ eggs           must match sooner or later: the command is repeated until all claims hold
//	@ A caption      the page has a picture of the console here
//
// Every lesson gets a new cluster, so lessons may be taken in any order and readers may break anything.
package tour
