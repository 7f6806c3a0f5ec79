// Package docs embeds the runbooks and the pages that they link to, so that the console can show
// them without internet access, in the version that matches the node.
package docs

import "embed"

// Pages holds the Markdown files, by their path below the docs directory.
//
//go:embed architecture.md glossary.md guarantees.md design/*.md how-to/*.md reference/*.md runbooks/*.md
var Pages embed.FS
