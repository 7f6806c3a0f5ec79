package bucket

import (
	"errors"
	"reflect"
	"strings"
	"testing"
)

const usersTable = `{"AttributeDefinitions":[{"AttributeName":"id","AttributeType":"S"}],` +
	`"KeySchema":[{"AttributeName":"id","KeyType":"HASH"}]}`

// tableWith returns usersTable with one more member.
func tableWith(member string) string { return "{" + member + "," + usersTable[1:] }

func declaredTable(definition string) Registry {
	return updated(nil, 1, func(p *Properties) { *p = TableProperties(definition) })
}

func TestDefinitionSurvivesTheCodecAndAConcurrentChange(t *testing.T) {
	base, tagged := declaredTable(usersTable), tableWith(`"Tags":{"team":"shop"}`)
	redefined, err := Decode(updated(base, 1, func(p *Properties) { p.Table = tagged }).Append(nil))
	if err != nil {
		t.Fatal(err)
	}

	limited := updated(base, 2, func(p *Properties) { p.MaxBytes = 5 })
	merged := Merge(limited, redefined)
	if got := merged.Find("b").Properties; got.Table != tagged || got.MaxBytes != 5 {
		t.Errorf("the merged properties are %+v, want both changes", got)
	}
	if decoded, err := Decode(merged.Append(nil)); err != nil || !reflect.DeepEqual(decoded, merged) {
		t.Errorf("Decode returned %+v, %v, want %+v", decoded, err, merged)
	}
}

func TestTableRejectsChangesThatWouldBreakIt(t *testing.T) {
	base := declaredTable(usersTable)
	for words, change := range map[string]func(*Properties){
		"cannot change":    func(p *Properties) { p.Table = strings.Replace(usersTable, `"S"`, `"N"`, 1) },
		"unknown":          func(p *Properties) { p.Table = tableWith(`"Streams":true`) },
		"UpdateTimeToLive": func(p *Properties) { p.TTL = MinTTL },
	} {
		err := CheckTransition(base, updated(base, 1, change))
		if !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), words) {
			t.Errorf("CheckTransition returned %v, want an error with %q", err, words)
		}
	}
}

func TestOnlyAnUnprotectedTableCanBeDropped(t *testing.T) {
	for definition, want := range map[string]error{
		usersTable: nil, tableWith(`"DeletionProtectionEnabled":true`): ErrInvalid,
	} {
		reg := declaredTable(definition)
		if _, err := reg.With(reg.Drop("b", writer(1))); !errors.Is(err, want) {
			t.Errorf("dropping %s returned %v, want %v", definition, err, want)
		}
	}
}
