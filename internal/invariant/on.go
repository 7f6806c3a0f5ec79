//go:build assertions

package invariant

// Enabled is true in a build with the tag "assertions".
const Enabled = true
