package dynamodb

import (
	"fmt"
	"slices"
	"strings"

	"starling/store/table"
)

// constraints collects the parameters that violate the simple limits of the API reference, which
// DynamoDB reports together.
type constraints []string

func (v *constraints) add(value, path, rule string) {
	if value != "" {
		value += " "
	}
	if len(*v) < 20 {
		*v = append(*v, fmt.Sprintf("Value %sat '%s' failed to satisfy constraint: Member must %s", value, path, rule))
	}
}

func quoted(value any) string { return fmt.Sprintf("'%.1100s'", fmt.Sprint(value)) }

func (v *constraints) err() error {
	switch len(*v) {
	case 0:
		return nil
	case 1:
		return table.Invalidf("1 validation error detected: %s", (*v)[0])
	}
	return table.Invalidf("%d validation errors detected: %s", len(*v), strings.Join(*v, "; "))
}

// require reports a missing parameter, and returns isPresent.
func (v *constraints) require(path string, isPresent bool) bool {
	if !isPresent {
		v.add("null", path, "not be null")
	}
	return isPresent
}

// enum checks a parameter unless it is empty.
func enum[T ~string](v *constraints, path string, value T, allowed ...string) {
	if value != "" && !slices.Contains(allowed, string(value)) {
		v.add(quoted(value), path, "satisfy enum value set: ["+strings.Join(allowed, ", ")+"]")
	}
}

// length checks the length n of a string, list or map. shown stands for its value in the message.
func (v *constraints) length(path, shown string, n, least, most int) {
	switch {
	case n < least:
		v.add(shown, path, fmt.Sprint("have length greater than or equal to ", least))
	case n > most:
		v.add(shown, path, fmt.Sprint("have length less than or equal to ", most))
	}
}

// count checks the length of a required list.
func count[T any](v *constraints, path string, list []T, most int) {
	if shown := "'[...]'"; v.require(path, list != nil) {
		if len(list) == 0 {
			shown = "'[]'"
		}
		v.length(path, shown, len(list), 1, most)
	}
}

// within checks a number unless it is nil.
func (v *constraints) within(path string, n *int, least, most int) {
	switch {
	case n == nil:
	case *n < least:
		v.add(quoted(*n), path, fmt.Sprint("have value greater than or equal to ", least))
	case *n > most:
		v.add(quoted(*n), path, fmt.Sprint("have value less than or equal to ", most))
	}
}

// name checks the name of a table or an index, which must have at least the given length.
func (v *constraints) name(path, name string, least int) {
	if !table.HasNameCharacters(name) {
		v.add(quoted(name), path, "satisfy regular expression pattern: [a-zA-Z0-9_.-]+")
	}
	if len(name) < least || len(name) > table.MaxNameBytes {
		v.length(path, quoted(name), len(name), least, table.MaxNameBytes)
	}
}

// checkTableName checks the parameter TableName, whose error DynamoDB reports before any other.
func checkTableName(name *string) error {
	var v constraints
	if v.require("tableName", name != nil) {
		v.name("tableName", nameIn(*name), 1)
	}
	return v.err()
}

// nameIn returns the name in the ARN of a table. It returns any other text as it is.
func nameIn(text string) string {
	if _, name, isTable := strings.Cut(text, ":table/"); isTable && strings.HasPrefix(text, "arn:") {
		return name
	}
	return text
}

// A parameter is the name of a parameter, and whether the request has it.
type parameter struct {
	name    string
	isGiven bool
}

func givenNames(parameters []parameter) (names []string) {
	for _, p := range parameters {
		if p.isGiven {
			names = append(names, p.name)
		}
	}
	return names
}

// checkStyles rejects a request that mixes the older parameters with expressions, or that has
// placeholders without an expression.
func checkStyles(hasNames, hasValues bool, older, expressions []parameter) error {
	givenOlder, given := givenNames(older), givenNames(expressions)
	switch {
	case len(given) > 0 && len(givenOlder) > 0:
		return table.Invalidf("Can not use both expression and non-expression parameters in the same request: "+
			"Non-expression parameters: {%s} Expression parameters: {%s}",
			strings.Join(givenOlder, ", "), strings.Join(given, ", "))
	case len(given) > 0:
		return nil
	case hasNames:
		return table.Invalidf("ExpressionAttributeNames can only be specified when using expressions")
	case !hasValues:
		return nil
	}

	var missing []string
	for _, p := range expressions {
		if p.name != "ProjectionExpression" {
			missing = append(missing, p.name)
		}
	}

	verb := "is"
	if len(missing) > 1 {
		verb = "are"
	}
	return table.Invalidf("ExpressionAttributeValues can only be specified when using expressions: %s %s null",
		strings.Join(missing, " and "), verb)
}
