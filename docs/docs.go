// Package docs embeds the documentation, so that the console can show it without internet access,
// in the version that matches the node.
package docs

import "embed"

// Pages holds the Markdown files, by their path below the docs directory.
//
//go:embed *.md */*.md
var Pages embed.FS
