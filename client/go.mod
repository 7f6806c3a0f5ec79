module starling/client

go 1.27.0

// The clients for other languages are not Go packages, even if their dependencies contain Go files.
ignore (
	./python
	./typescript
	node_modules
)
