// Package archive is the backups in one target, a directory or S3-compatible storage: their
// files, and what may be deleted when. It knows nothing of the cluster. docs/backup.md has the
// layout, and the argument why no lock is needed.
//
// # Requirements
//
//   - The storage replaces a file in one step, and lists a file once it is written.
//   - A run calls [Archive.Begin] before anything else, and [Archive.Checkpoint] more often
//     than [AbandonAfter].
//
// # Invariants
//
//  1. A part is written by one run, under a name that no other uses, and never changed.
//  2. A manifest names every part that it needs, and each of its keys counts in exactly one.
//  3. No part is deleted that a complete backup names, or that a run which is not abandoned may
//     come to name.
//  4. Every byte of a file is under a checksum, and with a key authenticated, together with the
//     file's name. What fails either is [ErrDamaged], and is never handed out.
//  5. The format is frozen by testdata/v1.
package archive
