// Package script runs the Lua 5.1 scripts of Redis clients within fixed limits. It knows nothing
// about keys: a script reaches its surroundings only through [Env].Call. docs/design/scripts.md has
// the design.
//
// The package uses the parser, compiler and virtual machine of gopher-lua, but none of its library
// functions. Those cannot be interrupted, allocate without bound, and differ from Lua 5.1 in how
// they format and parse numbers.
//
// # Invariants
//
//  1. A run can modify only values that it has created. Shared tables are hidden behind proxies,
//     and no function returns an environment or the metatable of anything but a table.
//  2. Every instruction, and every iteration of a library function that is not linear in its input,
//     is charged as a step. The time limit covers single steps that are slow, such as comparing
//     long strings.
//  3. Every string, table, table entry and closure is charged. Allocations that can be much larger
//     than their inputs are charged first. Charges are never refunded, so they also bound the
//     garbage.
//  4. Once a run is aborted, it executes no further instruction or command, even inside pcall.
//  5. The work of compiling a script is bounded before code generation starts; see [Compile].
package script
