package script

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"
)

// The behavior that Redis defines is tested in ../testdata, which is also run against a real
// server.

func holdAnything(int) error { return nil }

func runSource(source string, change func(*Env)) (string, error) {
	s, err := Compile(source, holdAnything)
	if err != nil {
		return "", err
	}

	env := Env{
		Deadline: time.Now().Add(time.Minute),
		Hold:     holdAnything,
		Call:     func([][]byte, bool) ([]byte, error) { return []byte("+OK\r\n"), nil },
	}

	if change != nil {
		change(&env)
	}

	reply, err := s.Run(env)
	return string(reply), err
}

// Each script exceeds its limit only slightly, and would finish quickly without it.
func TestLimitsCannotBeCaught(t *testing.T) {
	const mebibyte = "local s = string.rep('x', 2^20) "
	const nearlyFull = "local s = string.rep('x', 31 * 2^20) "
	for limit, sources := range map[string][]string{
		"instructions": {
			"for i = 1, 1100000 do end",
			"string.find(string.rep('x', 600000), '%d')",
			"string.find(string.rep('x', 600000), string.rep('x', 1024) .. 'y')",
		},
		"allocated memory": {
			"string.rep('x', 33 * 2^20)",
			mebibyte + "for i = 1, 17 do local both = s .. s end",
			nearlyFull + "s:sub(1, 2^20):upper()",
			nearlyFull + "table.concat({s})",
			nearlyFull + "string.format('%s', s)",
			nearlyFull + "string.gsub('a', 'a', s)",
			nearlyFull + "cjson.encode(s)",
			nearlyFull + "redis.call('ECHO', s)",
			nearlyFull + "for i = 1, 1000 do local t = {} end",
			nearlyFull + "for i = 1, 20000 do local f = function() return i end end",
			nearlyFull + "local t = {} t[100000] = 1",
			nearlyFull + "local t = {[100000] = 1}",
			nearlyFull + "rawset({}, 100000, 1)",
			nearlyFull + "table.insert({}, 100000, 1)",
			nearlyFull + "for i = 1, 5 do local t = {s:byte(1, 7000)} end",
		},
		"nested calls":           {"local function f(n) return n == 0 and 0 or 1 + f(n - 1) end f(210)"},
		"nested protected calls": {"local function f(n) if n > 0 then pcall(f, n - 1) end end f(20)"},
		"values on the stack": {
			"unpack({}, 1, 17000)", "local function f(...) return select('#', ...) end f(unpack({}, 1, 9000))",
		},
		"in a pattern":  {"string.find('', string.rep('a?', 210))"},
		"nested tables": {"local t = {} for i = 1, 110 do t = {t} end cjson.encode(t)"},
	} {
		for _, source := range sources {
			_, err := runSource("pcall(function() "+source+" end) redis.call('PING')", func(env *Env) {
				env.Call = func([][]byte, bool) ([]byte, error) { return nil, errors.New("a command ran") }
			})
			if !errors.As(err, new(LimitError)) || !strings.HasSuffix(err.Error(), limit) {
				t.Errorf("%s: got %v, want the limit of %s", source, err, limit)
			}
		}
	}
}

func TestSourceAndReplyLimits(t *testing.T) {
	for source, want := range map[string]string{
		strings.Repeat(" ", MaxSourceBytes+1):                              "65536 bytes of source",
		"return " + strings.Repeat("not ", maxNesting) + "1":               "400 nested blocks",
		"local f " + strings.Repeat("f = function() end ", maxFunctions+1): "200 functions",
		"return {" + strings.Repeat("1,", 3000) + "}":                      "steps of compilation",
		"return 1" + strings.Repeat(" + 1", 181):                           "nested arithmetic operators",
		"return string.rep('x', 8 * 2^20)":                                 "bytes in a reply",
		"local t = {} for i = 1, 110 do t = {t} end return t":              "nested tables",
	} {
		if _, err := runSource(source, nil); !errors.As(err, new(LimitError)) || !strings.Contains(err.Error(), want) {
			t.Errorf("%.60s: got %v, want %q", source, err, want)
		}
	}
}

// Each script is small enough to compile quickly, but is near the limit.
func TestCompilationIsBounded(t *testing.T) {
	repeat := func(format string, n int) (text string) {
		for i := range n {
			text += fmt.Sprintf(format, i)
		}
		return text
	}

	locals := "local a" + strings.Repeat(",a", 99) + " "
	for name, source := range map[string]func(n int) string{
		"constants": func(n int) string { return repeat("f(%d)", 200*n) },
		"globals":   func(n int) string { return repeat("g%d=1 ", 200*n) },
		"methods":   func(n int) string { return repeat("s:m%d()", 200*n) },
		"variables": func(n int) string {
			return strings.Repeat(locals+"return function() ", n) +
				strings.Repeat("f(g)", 1000) + strings.Repeat(" end", n)
		},
	} {
		if _, err := Compile(source(4), holdAnything); err != nil {
			t.Errorf("few %s: %v", name, err)
		}
		if _, err := Compile(source(16), holdAnything); !strings.Contains(fmt.Sprint(err), "steps of compilation") {
			t.Errorf("many %s: got %v, want the limit", name, err)
		}
	}
}

func TestMissingFunctionsAbortRun(t *testing.T) {
	for name := range strings.FieldsSeq(
		"cmsgpack load getfenv setfenv collectgarbage redis.set_repl string.gfind table.foreach cjson.new",
	) {
		if _, err := runSource("pcall(function() "+name+"() end)", nil); err != MissingError(name) {
			t.Errorf("%s: got %v, want a MissingError", name, err)
		}
	}
}

func TestEnvAbortsRun(t *testing.T) {
	errStop := errors.New("stop")
	for _, tc := range []struct {
		change func(*Env)
		want   error
	}{
		{func(env *Env) { env.Deadline = time.Now().Add(-time.Second) }, LimitError("1s")},
		{func(env *Env) { env.Hold = func(int) error { return errStop } }, errStop},
		{func(env *Env) { env.Call = func([][]byte, bool) ([]byte, error) { return nil, errStop } }, errStop},
	} {
		if _, err := runSource("pcall(redis.pcall, 'PING')", tc.change); err != tc.want {
			t.Errorf("got %v, want %v", err, tc.want)
		}
	}
}

func TestDeadlineIsCheckedAfterEachSlowStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, err := runSource("local s = string.rep('x', 2^20) redis.call('PING') return s < s", func(env *Env) {
			env.Call = func([][]byte, bool) ([]byte, error) {
				time.Sleep(time.Until(env.Deadline) + 1)
				return []byte("+PONG\r\n"), nil
			}
		})
		if err != LimitError("1s") {
			t.Errorf("got %v, want the time limit", err)
		}
	})
}

func TestPanicAbortsRun(t *testing.T) {
	_, err := runSource("return", func(env *Env) { env.Hold = func(int) error { panic("stop") } })
	if want := "the Lua interpreter failed: stop"; fmt.Sprint(err) != want {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestRunsShareNoState(t *testing.T) {
	var runs sync.WaitGroup
	for _, source := range []string{
		"x = 1", "function x() end", "_G.x = 1", "tostring = nil",
		"string.x = 1", "function redis.call() end", "rawset(_G, 'x', 1)",
		"rawset(math, 'x', 1)", "table.insert(table, 1)", "setmetatable(_G, nil)",
		"setmetatable('', {})", "setmetatable(cjson.null, {})",
		"getmetatable('').x = 1", "getmetatable(redis).x = 1", "setmetatable({}, {__newindex = string}).x = 1",
	} {
		runs.Go(func() {
			if _, err := runSource(source, nil); !errors.As(err, new(Failure)) {
				t.Errorf("%s: got %v, want a failure", source, err)
			}
		})
	}

	runs.Wait()
	for name := range strings.FieldsSeq("x io os debug package require module dofile loadfile print newproxy") {
		if _, err := runSource("return "+name, nil); !strings.Contains(fmt.Sprint(err), "nonexistent global") {
			t.Errorf("%s: got %v, want no such global", name, err)
		}
	}
}

func TestFindLongString(t *testing.T) {
	got, err := runSource("local s = string.rep('x', 40) .. 'y' return {('-xx' .. s):find(s)}", nil)
	if want := "*2\r\n:4\r\n:44\r\n"; got != want {
		t.Errorf("got %q and error %v, want %q", got, err, want)
	}
}

func TestSeedDeterminesRandomNumbers(t *testing.T) {
	draw := func(seed uint64) string {
		reply, _ := runSource("return math.random(1e9)", func(env *Env) { env.Seed = seed })
		return reply
	}
	if first, again, other := draw(1), draw(1), draw(2); first != again || first == other {
		t.Errorf("the seeds 1, 1 and 2 gave %q, %q and %q", first, again, other)
	}
}

func FuzzStringFunctions(f *testing.F) {
	f.Add("key=(value)", "^(%w+)=%b()%f[%z]", "%1")
	f.Fuzz(func(t *testing.T, subject, pattern, other string) {
		_, err := runSource(
			"for _, f in ipairs{string.find, string.gsub, string.format, cjson.decode} do pcall(f, unpack(ARGV)) end",
			func(env *Env) {
				env.Args = [][]byte{[]byte(subject), []byte(pattern), []byte(other)}
			},
		)

		isRefusedJSON := !utf8.ValidString(subject) && errors.As(err, new(MissingError))
		if err != nil && !errors.As(err, new(LimitError)) && !isRefusedJSON {
			t.Error(err)
		}
	})
}
