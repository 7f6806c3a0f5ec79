// Package safefile writes the files that users name on the command line, without destroying what is
// already there. It also finds a place for temporary files, and explains permission errors.
//
// # Guarantees
//
//  1. A regular file is replaced atomically and durably by [File.Commit], and is unchanged until
//     then. The new file keeps the permissions of the old one and, where allowed, its owner.
//  2. A symbolic link is followed, and remains a link.
//  3. A pipe, a device or an inherited descriptor such as /dev/stdout is written to directly, and
//     is never replaced or truncated.
//  4. Two processes never write to the same staging file, and a staging file that is a link or
//     belongs to another user is never used.
package safefile
