// Package dynamodb serves DynamoDB's API on the HTTP port. It only translates: it owns no storage,
// and no protocol between nodes. docs/design/tables.md describes the design, and DynamoDB's API
// reference is the specification.
//
// Each operation has a struct for its request, and a method of [call] that serves it. api.go lists
// them, and call.go holds the steps that all share.
//
// # Invariants
//
//  1. A request is refused by name if it has a parameter that its struct lacks. No parameter that
//     promises something is ignored.
//  2. The caller's rights on a table are checked before the response can reveal that it exists.
//  3. All attempts of an SDK's call have the same IDs for their writes, so each counts once.
//  4. The type of an error tells an SDK whether to retry. An error after which a write may have
//     been applied is never one that the SDK reports as final, unless it says so.
package dynamodb
