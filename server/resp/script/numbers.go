package script

import (
	"errors"
	"fmt"
	"math"
	"math/bits"
	"math/rand/v2"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

const (
	whitespace = " \t\n\v\f\r"
	// maxNumberBytes limits the length of a numeric string, so that conversions take constant time.
	maxNumberBytes = 1024
)

// parseNumber parses s as C's strtod does, but requires the number to fill s except for whitespace.
func parseNumber(s string) (float64, bool) {
	if len(s) > maxNumberBytes || strings.Contains(s, "_") {
		return 0, false
	}

	s = strings.Trim(s, whitespace)
	if strings.ContainsAny(s, "xX") && !strings.ContainsAny(s, "pP") {
		s += "p0" // Go requires an exponent in a hexadecimal number.
	}

	n, err := strconv.ParseFloat(s, 64)
	return n, err == nil || errors.Is(err, strconv.ErrRange)
}

// formatNumber formats n as C's %g does with that many digits. If digits is -1, it uses as few as
// represent n exactly.
func formatNumber(n float64, digits int) string {
	switch {
	case math.IsInf(n, 1):
		return "inf"
	case math.IsInf(n, -1):
		return "-inf"
	case math.IsNaN(n):
		return "nan"
	}

	return strconv.FormatFloat(n, 'g', digits, 64)
}

// formatExactly formats an argument of a command or a double in a reply, without losing digits.
func formatExactly(n float64) string {
	switch size := math.Abs(n); {
	case size <= 1<<62 && n == math.Trunc(n):
		return strconv.FormatInt(int64(n), 10)
	case size <= 1<<62 && size >= 1e-6:
		return strconv.FormatFloat(n, 'f', -1, 64)
	}
	return strings.Replace(formatNumber(n, -1), "e-0", "e-", 1)
}

// toInteger truncates n. On every architecture, a number out of range gives the result of Redis on
// x86.
func toInteger(n float64) int64 {
	if math.Abs(n) < 1<<63 {
		return int64(n)
	}
	return math.MinInt64
}

func toNumber(v lua.LValue) (float64, bool) {
	if s, ok := v.(lua.LString); ok {
		return parseNumber(string(s))
	}
	n, ok := v.(lua.LNumber)
	return float64(n), ok
}

func toString(v lua.LValue) (string, bool) {
	if n, ok := v.(lua.LNumber); ok {
		return formatNumber(float64(n), 14), true
	}
	s, ok := v.(lua.LString)
	return string(s), ok
}

var mathFunctions = map[string]function{
	"abs": unary(math.Abs), "ceil": unary(math.Ceil), "floor": unary(math.Floor), "sqrt": unary(math.Sqrt),
	"exp": unary(math.Exp), "log": unary(math.Log), "log10": unary(log10),
	"sin": unary(math.Sin), "cos": unary(math.Cos), "tan": unary(math.Tan),
	"asin": unary(math.Asin), "acos": unary(math.Acos), "atan": unary(math.Atan),
	"sinh": unary(math.Sinh), "cosh": unary(math.Cosh), "tanh": unary(math.Tanh),
	"atan2": binary(math.Atan2), "fmod": binary(math.Mod), "mod": binary(math.Mod), "pow": binary(math.Pow),
	"min": fold(math.Min), "max": fold(math.Max), "random": random,
	"deg":   unary(func(x float64) float64 { return x / (math.Pi / 180) }),
	"rad":   unary(func(x float64) float64 { return x * (math.Pi / 180) }),
	"ldexp": func(c call) int { return c.results(lua.LNumber(math.Ldexp(c.number(1), c.integer(2)))) },
	"frexp": func(c call) int {
		fraction, exponent := math.Frexp(c.number(1))
		return c.results(lua.LNumber(fraction), lua.LNumber(exponent))
	},
	"modf": func(c call) int {
		whole, fraction := math.Modf(c.number(1))
		return c.results(lua.LNumber(whole), lua.LNumber(fraction))
	},
	"randomseed": func(c call) int {
		c.random.Seed(uint64(toInteger(c.number(1))), 0)
		return 0
	},
}

// log10 is exact for powers of ten, unlike math.Log10. Scripts use it to count digits.
func log10(x float64) float64 {
	if rounded := math.Round(math.Log10(x)); math.Pow(10, rounded) == x {
		return rounded
	}
	return math.Log10(x)
}

func unary(f func(float64) float64) function {
	return func(c call) int { return c.results(lua.LNumber(f(c.number(1)))) }
}

func binary(f func(a, b float64) float64) function {
	return func(c call) int { return c.results(lua.LNumber(f(c.number(1), c.number(2)))) }
}

func fold(f func(a, b float64) float64) function {
	return func(c call) int {
		result := c.number(1)
		for i := 2; i <= c.GetTop(); i++ {
			c.step(1)
			result = f(result, c.number(i))
		}
		return c.results(lua.LNumber(result))
	}
}

func random(c call) int {
	fraction := rand.New(&c.random).Float64()
	low := 1.0
	if c.GetTop() == 0 {
		return c.results(lua.LNumber(fraction))
	}
	if c.GetTop() > 1 {
		low = math.Trunc(c.number(1))
	}

	high := math.Trunc(c.number(min(2, c.GetTop())))
	if high < low {
		return c.failf("bad argument to 'random' (interval is empty)")
	}
	return c.results(lua.LNumber(low + math.Floor(fraction*(high-low+1))))
}

// bitFunctions operate on 32 bits, and return signed numbers.
var bitFunctions = map[string]function{
	"tobit":   unary(func(x float64) float64 { return fromBits(toBits(x)) }),
	"bnot":    unary(func(x float64) float64 { return fromBits(^toBits(x)) }),
	"bswap":   unary(func(x float64) float64 { return fromBits(bits.ReverseBytes32(toBits(x))) }),
	"band":    fold(bitwise(func(a, b uint32) uint32 { return a & b })),
	"bor":     fold(bitwise(func(a, b uint32) uint32 { return a | b })),
	"bxor":    fold(bitwise(func(a, b uint32) uint32 { return a ^ b })),
	"lshift":  binary(bitwise(func(a, n uint32) uint32 { return a << (n % 32) })),
	"rshift":  binary(bitwise(func(a, n uint32) uint32 { return a >> (n % 32) })),
	"arshift": binary(bitwise(func(a, n uint32) uint32 { return uint32(int32(a) >> (n % 32)) })),
	"rol":     binary(bitwise(func(a, n uint32) uint32 { return bits.RotateLeft32(a, int(n%32)) })),
	"ror":     binary(bitwise(func(a, n uint32) uint32 { return bits.RotateLeft32(a, -int(n%32)) })),
	"tohex": func(c call) int {
		text := fmt.Sprintf("%08x", toBits(c.number(1)))
		digits := c.integerOr(2, 8)
		if digits < 0 {
			text = strings.ToUpper(text)
			digits = -digits
		}
		return c.results(lua.LString(text[max(0, 8-digits):]))
	},
}

func toBits(x float64) uint32   { return uint32(toInteger(math.RoundToEven(x))) }
func fromBits(b uint32) float64 { return float64(int32(b)) }

func bitwise(f func(a, b uint32) uint32) func(a, b float64) float64 {
	return func(a, b float64) float64 { return fromBits(f(toBits(a), toBits(b))) }
}
