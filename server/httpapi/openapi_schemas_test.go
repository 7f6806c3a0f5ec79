package httpapi

// This file generates the schemas in openapi.yaml from the structs of packages client and admin.
// docs/contributing/components.md has the rules.

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"
)

var update = flag.Bool("update", false, "write the generated schemas to openapi.yaml")

// generatedSchema matches a schema that ends with generated lines. Its groups are the handwritten
// lines, the schema's name, and the name of the struct.
var generatedSchema = regexp.MustCompile(
	`(?m)^( {4}(\w+):\n(?: {6}.*\n|\n)*? {6}# Generated from \w+\.(\w+)\.\n)(?: {6}.*\n)*`)

func TestSchemasAreGenerated(t *testing.T) {
	g := newSchemaGenerator(t)
	for _, m := range generatedSchema.FindAllStringSubmatch(string(openAPI), -1) {
		g.schemaNames[m[3]], g.links[m[3]] = m[2], m[2]
	}

	want := generatedSchema.ReplaceAllStringFunc(string(openAPI), func(old string) string {
		m := generatedSchema.FindStringSubmatch(old)
		text, err := yaml.Dump(g.object(m[3]), yaml.WithIndent(2), yaml.WithLineWidth(-1))
		g.check(err)
		return m[1] + regexp.MustCompile(`(?m)^.`).ReplaceAllString(string(text), "      $0")
	})

	if *update {
		g.check(os.WriteFile("openapi.yaml", []byte(want), 0o644))
	} else if want != string(openAPI) {
		t.Error("openapi.yaml does not match the Go types: run this test with -update")
	}
}

// A schema is a JSON Schema. Keywords holds the keywords that only tags set.
type schema struct {
	Ref         string         `yaml:"$ref,omitempty"`
	Type        any            `yaml:"type,omitempty"`
	Format      string         `yaml:"format,omitempty"`
	Enum        []string       `yaml:"enum,omitempty"`
	Description string         `yaml:"description,omitempty"`
	Required    []string       `yaml:"required,omitempty,flow"`
	Additional  any            `yaml:"additionalProperties,omitempty"`
	Items       *schema        `yaml:"items,omitempty"`
	Properties  *yaml.Node     `yaml:"properties,omitempty"` // in the order of the fields
	Keywords    map[string]any `yaml:",inline"`
}

const (
	schemaPrefix = "#/components/schemas/"
	// maxFlowEnum is the number of values up to which an enum is written on one line.
	maxFlowEnum = 16
)

// A schemaGenerator knows the declarations of both packages, without the names of the packages.
type schemaGenerator struct {
	t     *testing.T
	types map[string]ast.Expr
	// links maps each constant to its value, and each struct to its schema.
	links map[string]string
	// enums holds the schemas of the string types that have constants.
	enums map[string]schema
	// schemaNames maps structs to their schemas. Other structs are written inline.
	schemaNames map[string]string
}

func newSchemaGenerator(t *testing.T) *schemaGenerator {
	g := &schemaGenerator{t, map[string]ast.Expr{}, map[string]string{}, map[string]schema{}, map[string]string{}}
	for _, pattern := range []string{"../../client/*.go", "../../client/admin/*.go"} {
		paths, err := filepath.Glob(pattern)
		g.check(err)

		for _, path := range paths {
			if !strings.HasSuffix(path, "_test.go") {
				file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments)
				g.check(err)
				ast.Inspect(file, g.declare)
			}
		}
	}

	return g
}

func (g *schemaGenerator) check(err error) {
	if err != nil {
		g.t.Helper()
		g.t.Fatal(err)
	}
}

// declare records n if it declares a type or a string constant.
func (g *schemaGenerator) declare(n ast.Node) (shouldDescend bool) {
	switch n := n.(type) {
	case *ast.File, *ast.GenDecl:
		return true
	case *ast.TypeSpec:
		_, isAmbiguous := g.types[n.Name.Name]
		if g.types[n.Name.Name] = n.Type; isAmbiguous {
			g.types[n.Name.Name] = nil
		}
	case *ast.ValueSpec:
		if len(n.Values) == 1 {
			if value, ok := n.Values[0].(*ast.BasicLit); ok && value.Kind == token.STRING {
				g.declareConstant(n, strings.Trim(value.Value, `"`))
			}
		}
	}
	return false
}

func (g *schemaGenerator) declareConstant(n *ast.ValueSpec, value string) {
	name := n.Names[0].Name
	g.links[name] = value

	if typ, ok := n.Type.(*ast.Ident); ok {
		enum := g.enums[typ.Name]
		enum.Type, enum.Enum = "string", append(enum.Enum, value)
		enum.Description += strings.Replace(firstParagraph(n.Doc), name, "["+name+"]", 1) + " "
		if n.Comment != nil {
			enum.Description += "[" + name + "]: " + n.Comment.Text()
		}
		g.enums[typ.Name] = enum
	}
}

func firstParagraph(comment *ast.CommentGroup) string {
	text, _, _ := strings.Cut(comment.Text(), "\n\n")
	return text
}

// schemaOf returns the schema of a Go type.
func (g *schemaGenerator) schemaOf(typ ast.Expr) *schema {
	switch typ := typ.(type) {
	case *ast.StarExpr:
		return g.schemaOf(typ.X)
	case *ast.ArrayType:
		return &schema{Type: "array", Items: g.schemaOf(typ.Elt)}
	case *ast.MapType:
		return &schema{Type: "object", Additional: g.schemaOf(typ.Value)}
	}

	switch name := typeName(typ); name {
	case "string":
		return &schema{Type: "string"}
	case "bool":
		return &schema{Type: "boolean"}
	case "int", "int64", "uint16", "uint32", "uint64":
		return &schema{Type: "integer"}
	case "float64":
		return &schema{Type: "number"}
	case "Time":
		return &schema{Type: "string", Format: "date-time"}
	case "RawMessage":
		return &schema{}
	default:
		if enum, ok := g.enums[name]; ok {
			return &enum
		}
		if g.schemaNames[name] != "" {
			return &schema{Ref: schemaPrefix + g.schemaNames[name]}
		}
		return g.object(name)
	}
}

// typeName returns the name of a named type or of a pointer to one, without its package.
func typeName(typ ast.Expr) string {
	switch typ := typ.(type) {
	case *ast.StarExpr:
		return typeName(typ.X)
	case *ast.SelectorExpr:
		return typ.Sel.Name
	}
	return fmt.Sprint(typ)
}

// A jsonField is a field of a struct that appears in JSON.
type jsonField struct {
	typ               ast.Expr
	goName, name      string
	comment, keywords string
	// isOptional is true if the field may be omitted. isQuoted is true for a number in a string.
	isOptional, isQuoted bool
}

// fields returns the fields of a struct, including those of the structs that it embeds.
func (g *schemaGenerator) fields(structName string) (fields []jsonField) {
	s, ok := g.types[structName].(*ast.StructType)
	if !ok {
		g.t.Fatalf("exactly one of the packages client and admin must have a struct %s", structName)
	}

	var comment string
	for _, f := range s.Fields.List {
		if f.Doc != nil {
			comment = firstParagraph(f.Doc)
		}
		if f.Names == nil {
			_, isPointer := f.Type.(*ast.StarExpr)
			for _, promoted := range g.fields(typeName(f.Type)) {
				promoted.isOptional = promoted.isOptional || isPointer
				fields = append(fields, promoted)
			}
			continue
		}

		goName := f.Names[0].Name
		if f.Tag == nil {
			g.t.Fatalf("%s.%s has no json tag", structName, goName)
		}
		tag := reflect.StructTag(strings.Trim(f.Tag.Value, "`"))
		name, options, _ := strings.Cut(tag.Get("json"), ",")
		field := jsonField{
			typ:        f.Type,
			goName:     goName,
			name:       name,
			keywords:   tag.Get("schema"),
			isOptional: strings.Contains(options, "omit"),
			isQuoted:   strings.Contains(options, "string"),
		}

		if field.keywords == "optional" { // Go always sends the field, but other clients need not.
			field.keywords, field.isOptional = "", true
		}
		if f.Doc != nil || slices.Contains(goWord.FindAllString(comment, -1), goName) {
			field.comment = comment
		}
		if name != "-" {
			fields = append(fields, field)
		}
	}

	return fields
}

// object returns the schema of a struct.
func (g *schemaGenerator) object(structName string) *schema {
	object := &schema{Type: "object", Additional: false, Properties: &yaml.Node{Kind: yaml.MappingNode}}
	fields := g.fields(structName)
	for _, f := range fields {
		s := g.property(f, fields)
		if structName == "Problem" && f.name == "type" {
			s.Enum = g.problemTypes()
		}
		if !f.isOptional {
			object.Required = append(object.Required, f.name)
		}

		var value yaml.Node
		g.check(value.Encode(s))
		if len(s.Enum) <= maxFlowEnum && s.Properties == nil && (s.Items == nil || s.Items.Properties == nil) {
			value.Style = yaml.FlowStyle
		}
		key := &yaml.Node{Kind: yaml.ScalarNode, Value: f.name}
		object.Properties.Content = append(object.Properties.Content, key, &value)
	}

	return object
}

// property returns the schema of f, which is one of the given fields.
func (g *schemaGenerator) property(f jsonField, fields []jsonField) *schema {
	s := g.schemaOf(f.typ)
	if token.IsIdentifier(f.keywords) { // The tag names a schema.
		s, f.keywords = &schema{Ref: schemaPrefix + f.keywords}, ""
	}
	if f.isQuoted {
		s.Type = "string"
	}
	if _, isPointer := f.typ.(*ast.StarExpr); isPointer && !f.isOptional {
		s.Type = []any{s.Type, "null"}
	}
	s.Description = g.translate(f.comment+" "+s.Description, f, fields)

	g.check(yaml.Unmarshal([]byte("{"+f.keywords+"}"), s))
	return s
}

var (
	// goWord matches an exported name, which may be a link. It keeps the name of a header and the
	// words "the ID" together, because they do not refer to a field.
	goWord = regexp.MustCompile(`\[[\w.]+\]|the ID\b|\b[A-Z][\w-]*`)
	// isZero matches the words with which a comment says that a field has no value.
	isZero = regexp.MustCompile(`\b(is|are|and|or) (empty|nil|zero)\b`)
)

// translate replaces the Go names in the description of f with their JSON names.
func (g *schemaGenerator) translate(text string, f jsonField, fields []jsonField) string {
	text = goWord.ReplaceAllStringFunc(strings.Join(strings.Fields(text), " "), func(word string) string {
		if i := slices.IndexFunc(fields, func(other jsonField) bool { return other.goName == word }); i >= 0 {
			return "`" + fields[i].name + "`"
		}
		if word[0] != '[' {
			return word
		}

		value, ok := g.links[strings.Trim(word, "[]")]
		if !ok {
			g.t.Errorf("%s: %s means nothing in the HTTP API; move it to a second paragraph", f.goName, word)
		}
		return "`" + value + "`"
	})

	if f.isOptional {
		text = isZero.ReplaceAllString(text, "$1 omitted")
	}
	return strings.ReplaceAll(text, " nil", " null")
}

// problemTypes returns the values of the field type of a problem.
func (g *schemaGenerator) problemTypes() (types []string) {
	source, err := os.ReadFile("internal/problem/kinds.go")
	g.check(err)

	for _, kind := range regexp.MustCompile(`Kind\{\s*\d+, "(.+?)"`).FindAllStringSubmatch(string(source), -1) {
		types = append(types, "/problems/"+kind[1])
	}
	slices.Sort(types)
	return slices.Compact(types)
}
