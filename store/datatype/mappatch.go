package datatype

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"starling/store/datatype/jsontree"
	"starling/store/document"
)

// modeMismatchf returns an error that wraps [ErrModeMismatch].
func modeMismatchf(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{ErrModeMismatch}, args...)...)
}

// A mapDocument is the parsed body of a put.
type mapDocument struct {
	value jsontree.Value
	// types maps the JSON Pointers of the sets and counters to their kinds. It is nil unless the
	// body was in the typed form.
	types map[string]entryKind
}

func parseMapDocument(contentType string, body []byte) (mapDocument, error) {
	if IsTypedMap(contentType) {
		return parseTypedMap(body)
	}

	v, err := jsontree.Parse(body, MaxMapDepth)
	if err != nil {
		return mapDocument{}, modeMismatchf("%w", err)
	}
	if v.Kind != jsontree.Object {
		return mapDocument{}, modeMismatchf("a map must be a JSON object")
	}
	return mapDocument{value: v}, checkPaths("", v)
}

// checkPaths rejects a value that would have a path longer than [MaxPathBytes] if it were written
// at pointer.
func checkPaths(pointer string, v jsontree.Value) error {
	if len(pointer) > MaxPathBytes {
		return modeMismatchf("the path that starts with %.64q has %d bytes, but the limit is %d",
			pointer, len(pointer), MaxPathBytes)
	}
	if v.Kind != jsontree.Object {
		return nil
	}

	for _, field := range v.Items {
		if err := checkPaths(jsontree.ChildPointer(pointer, field.Name), field); err != nil {
			return err
		}
	}
	return nil
}

func parseTypedMap(body []byte) (mapDocument, error) {
	v, err := jsontree.Parse(body, MaxMapDepth+1)
	if err != nil {
		return mapDocument{}, modeMismatchf("%w", err)
	}

	errForm := modeMismatchf(
		`a typed map must have the form {"value": {...}, "sets": [paths], "counters": [paths]}`)
	doc := mapDocument{types: map[string]entryKind{}}
	doc.value, _ = v.Field("value")
	if doc.value.Kind != jsontree.Object {
		return doc, errForm
	}

	for _, list := range v.Items {
		if list.Name == "value" {
			continue
		}

		kind := map[string]entryKind{"sets": entrySet, "counters": entryCounter}[list.Name]
		if kind == entryNone || list.Kind != jsontree.Array {
			return doc, errForm
		}

		for _, pointer := range list.Items {
			if !canHaveKind(lookUp(doc.value, pointer.Text), kind) {
				return doc, modeMismatchf(
					"%.80q is listed in %s, but a set must be an array and a counter must be a 64-bit integer",
					pointer.Text, list.Name)
			}
			doc.types[pointer.Text] = kind
		}
	}

	return doc, checkPaths("", doc.value)
}

// lookUp returns the value at a JSON Pointer, or the zero Value if the path does not exist.
func lookUp(v jsontree.Value, pointer string) jsontree.Value {
	names, _ := jsontree.ParsePointer(pointer)
	for _, name := range names {
		v, _ = v.Field(name)
	}
	return v
}

// canHaveKind reports whether v can be stored in a field of the given kind. A set requires an
// array, and a counter requires a 64-bit integer.
func canHaveKind(v jsontree.Value, kind entryKind) bool {
	_, isInt := intOf(v)
	return kind == entrySet && v.Kind == jsontree.Array || kind == entryCounter && isInt
}

// The operations in a patch.
const (
	opSet           = "set"
	opRemove        = "remove"
	opAddToSet      = "add-to-set"
	opRemoveFromSet = "remove-from-set"
	opIncrement     = "increment"
	opTest          = "test"
	opTestAbsent    = "test-absent"
)

// operands maps each operation to the name of the field that it needs besides "op" and "path".
var operands = map[string]string{
	opSet:           "value",
	opRemove:        "",
	opAddToSet:      "value",
	opRemoveFromSet: "value",
	opIncrement:     "delta",
	opTest:          "value",
	opTestAbsent:    "",
}

// A mapOp is one operation in a patch.
type mapOp struct {
	verb    string
	path    []string // It is empty only for the whole value of a linearizable key.
	operand jsontree.Value
	// min and max are the bounds of an increment, or nil.
	min, max *jsontree.Decimal
	// needsInteger is true for the increment of an [Add].
	needsInteger bool
	// operator and comparison are set for a test that compares like a filter.
	operator   string
	comparison document.Condition
	// members replaces the operand of a set operation; see [groupSetOps].
	members *memberChanges
}

func (op *mapOp) isTest() bool { return op.verb == opTest || op.verb == opTestAbsent }

// overlaps reports whether the path of one operation is a prefix of the other's path.
func (op *mapOp) overlaps(other *mapOp) bool {
	n := min(len(op.path), len(other.path))
	return slices.Equal(op.path[:n], other.path[:n])
}

// memberChanges is the net effect of several operations on one set, by the members' canonical
// texts. The removals take effect before the additions.
type memberChanges struct {
	removed map[string]bool
	added   map[string]jsonText
	// expected lists the removed members that no earlier operation has added.
	expected []string
}

func (c *memberChanges) keeps(member jsonText) bool { return !c.removed[member.text] }

func (c *memberChanges) include(op mapOp) {
	member := textOf(op.operand)
	if op.verb == opAddToSet {
		c.added[member.text] = member
		return
	}

	if _, isAdded := c.added[member.text]; !isAdded && !c.removed[member.text] {
		c.expected = append(c.expected, member.text)
	}
	c.removed[member.text] = true
	delete(c.added, member.text)
}

// groupSetOps merges the operations on each set, unless an operation between them affects that set.
// A patch then passes over a set once, instead of once for each member. The verb of a group is
// opAddToSet if any of its operations has that verb.
func groupSetOps(ops []mapOp) []mapOp {
	grouped := make([]mapOp, 0, len(ops))

	for _, op := range ops {
		if op.verb != opAddToSet && op.verb != opRemoveFromSet {
			grouped = append(grouped, op)
			continue
		}

		i := len(grouped) - 1
		for i >= 0 && !grouped[i].overlaps(&op) {
			i--
		}

		if i < 0 || grouped[i].members == nil || len(grouped[i].path) != len(op.path) {
			op.members = &memberChanges{removed: map[string]bool{}, added: map[string]jsonText{}}
			i, grouped = len(grouped), append(grouped, op)
		}

		grouped[i].members.include(op)
		if op.verb == opAddToSet {
			grouped[i].verb = opAddToSet
		}
	}

	return grouped
}

// A mapPatch is the parsed body of a [Patch]: either a merge patch or a list of operations.
type mapPatch struct {
	merge *jsontree.Value
	ops   []mapOp
}

// onlyRemovesFields reports whether a merge patch has fields, and all of them are null. Such a
// patch does not create an absent key, although RFC 7396 would make it an empty object.
func onlyRemovesFields(merge jsontree.Value) bool {
	writes := func(field jsontree.Value) bool { return !field.IsNull() }
	return len(merge.Items) > 0 && !slices.ContainsFunc(merge.Items, writes)
}

// CheckPatch returns an error that wraps [ErrModeMismatch] if body is not a valid [Patch.Body] for
// the mode. A patch that passes may still fail on a particular value.
func CheckPatch(body []byte, m Mode) error {
	_, err := parsePatch(body, m)
	return err
}

// NeedsLinearizable explains why a mode other than [Linearizable] refuses conditions.
const NeedsLinearizable = "a condition requires a bucket with conflicts=linearizable, " +
	"because the replicas of other buckets accept writes independently"

// rejectOperations returns an error if the object at pointer in a merge patch is or contains an
// operation. The client has then mixed up the two forms of a patch, and the operation would
// overwrite the field that it was meant to edit.
func rejectOperations(pointer string, v jsontree.Value) error {
	verb, _ := v.Field("op")
	isOtherField := func(f jsontree.Value) bool {
		return !slices.Contains([]string{"op", "path", "value", "delta", "min", "max", "operator"}, f.Name)
	}

	if _, isVerb := operands[verb.Text]; isVerb && !slices.ContainsFunc(v.Items, isOtherField) {
		if path, _ := v.Field("path"); strings.HasPrefix(path.Text, "/") {
			return modeMismatchf("the merge patch has the operation %q at %.64q; send operations in a JSON array, "+
				"and use the operation set to store such an object", verb.Text, pointer)
		}
	}

	for _, field := range v.Items {
		if field.Kind == jsontree.Object {
			if err := rejectOperations(jsontree.ChildPointer(pointer, field.Name), field); err != nil {
				return err
			}
		}
	}
	return nil
}

func parsePatch(body []byte, m Mode) (p mapPatch, err error) {
	maxDepth := MaxMapDepth
	if bytes.HasPrefix(bytes.TrimSpace(body), []byte("[")) {
		maxDepth++ // The list of operations is not a level of the document.
	}

	v, err := jsontree.Parse(body, maxDepth)
	switch {
	case err != nil:
		return p, modeMismatchf("%w", err)
	case v.Kind == jsontree.Object:
		return mapPatch{merge: &v}, cmp.Or(checkPaths("", v), rejectOperations("", v))
	case v.Kind != jsontree.Array:
		return p, modeMismatchf("a patch must be a JSON object (a merge patch) or a JSON array of operations")
	case len(v.Items) > MaxPatchOps:
		return p, modeMismatchf("the patch has %d operations, but the limit is %d", len(v.Items), MaxPatchOps)
	}

	p.ops = make([]mapOp, len(v.Items))
	for i, item := range v.Items {
		if p.ops[i], err = parseMapOp(item, m); err != nil {
			return p, modeMismatchf("operation %d: %w", i+1, err)
		}

		var written jsontree.Value // The members of a set have no paths.
		if p.ops[i].verb == opSet {
			written = p.ops[i].operand
		}

		pointer, _ := item.Field("path")
		if err := checkPaths(pointer.Text, written); err != nil {
			return p, err
		}
	}

	return p, nil
}

func parseMapOp(v jsontree.Value, m Mode) (op mapOp, err error) {
	verb, _ := v.Field("op")
	pointer, _ := v.Field("path")
	operand, known := operands[verb.Text]
	if !known {
		verbs := []string{opSet, opRemove, opAddToSet, opRemoveFromSet, opIncrement}
		if m == Linearizable {
			verbs = append(verbs, opTest, opTestAbsent)
		}
		return op, fmt.Errorf(`"op" for %.64q must be one of %s`, pointer.Text, strings.Join(verbs, ", "))
	}

	op.verb = verb.Text
	numOptions, err := op.parseOptions(v, pointer.Text)
	if err != nil {
		return op, fmt.Errorf("%s of %.64q: %w", op.verb, pointer.Text, err)
	}
	if m != Linearizable && (op.isTest() || numOptions > 0) {
		return op, errors.New(NeedsLinearizable)
	}

	var ok bool
	isWhole := pointer.Kind == jsontree.String && pointer.Text == "" && m == Linearizable &&
		(op.isTest() || op.verb == opIncrement)
	if op.path, ok = jsontree.ParsePointer(pointer.Text); !ok && !isWhole {
		return op, fmt.Errorf(`the path %.64q must be a JSON Pointer to a field, such as "/address/city"`,
			pointer.Text)
	}

	op.operand, ok = v.Field(operand)
	depth := len(op.path) + op.operand.Depth()
	if op.verb == opAddToSet {
		depth++
	}

	fields := len(v.Items) - numOptions
	_, isInt := intOf(op.operand)
	_, isNumber := decimalOf(op.operand)
	switch {
	case operand == "" && fields != 2:
		return op, fmt.Errorf(`%s of %.64q must have only the fields "op" and "path"`, op.verb, pointer.Text)
	case operand != "" && (!ok || fields != 3):
		return op, fmt.Errorf(`%s of %.64q must have exactly the fields "op", "path" and %q`,
			op.verb, pointer.Text, operand)
	case op.verb == opIncrement && !isNumber:
		return op, fmt.Errorf(`"delta" for %.64q must be a number`, pointer.Text)
	case op.verb == opIncrement && !isInt && m != Linearizable:
		return op, fmt.Errorf(`"delta" for %.64q must be a 64-bit integer; `+
			"only a bucket with conflicts=linearizable adds decimals", pointer.Text)
	case depth > MaxMapDepth:
		return op, fmt.Errorf("%.64q would be nested more than %d levels deep", pointer.Text, MaxMapDepth)
	}

	return op, nil
}

// parseOptions parses the optional fields of the operation v, and returns their number.
func (op *mapOp) parseOptions(v jsontree.Value, pointer string) (n int, err error) {
	for _, field := range v.Items {
		switch {
		case op.verb == opIncrement && field.Name == "min":
			op.min, err = parseBound(field)
		case op.verb == opIncrement && field.Name == "max":
			op.max, err = parseBound(field)
		case op.verb == opTest && field.Name == "operator":
			operand, _ := v.Field("value")
			op.operator = field.Text
			op.comparison, err = parseComparison(pointer, field.Text, operand)
		default:
			continue
		}

		if n++; err != nil {
			return n, err
		}
	}

	if op.min != nil && op.max != nil && op.min.Compare(*op.max) > 0 {
		return n, fmt.Errorf("min is %.64s, which is above the max of %.64s", op.min, op.max)
	}
	return n, nil
}

func parseBound(field jsontree.Value) (*jsontree.Decimal, error) {
	d, ok := decimalOf(field)
	if !ok {
		return nil, fmt.Errorf("%q must be a number", field.Name)
	}
	return &d, nil
}

func parseComparison(pointer, operator string, operand jsontree.Value) (c document.Condition, err error) {
	var field document.Pointer
	if pointer != "" {
		if field, err = document.ParsePointer(pointer); err != nil {
			return c, err
		}
	}

	value, err := document.ParseTerm(operand.Append(nil))
	if err != nil {
		return c, fmt.Errorf(`with an operator, "value" %w`, err)
	}
	return document.NewCondition(field, operator, value)
}
