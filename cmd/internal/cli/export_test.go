package cli

var EscapeNegativeArgs = escapeNegativeArgs
