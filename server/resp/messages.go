package resp

import (
	"math"

	"starling/internal/rpc"
	"starling/server/resp/script"
	"starling/store/codec"
	"starling/store/datatype/register"
)

// The RPC methods of the script store. Each is idempotent.
var (
	findScriptMethod = rpc.NewMethod(95, "find_script", rpc.Interactive,
		rpc.Message(codeDigest), rpc.Message(codeFoundScript))
	loadScriptMethod   = rpc.NewMethod(96, "load_script", rpc.Interactive, rpc.Message(codeSource), rpc.None)
	flushScriptsMethod = rpc.NewMethod(97, "flush_scripts", rpc.Interactive, rpc.None, rpc.None)
)

var (
	// Programs and their results are sent inside the coordinator's messages.
	programEncoding = rpc.Message(codeProgram)
	resultEncoding  = rpc.Message(codeProgramResult)
	// savedScriptsEncoding is the format of the loaded scripts on disk.
	savedScriptsEncoding = rpc.Message(func(c *codec.Codec, sources *[]string) {
		codec.List(c, 1, sources, maxArgs, codeSource)
	})
)

// Handlers returns the RPC handlers that serve the script stores of other nodes.
func (s *Server) Handlers() []rpc.Handler {
	return []rpc.Handler{
		findScriptMethod.Handle(s.scripts.handleFind), loadScriptMethod.Handle(s.scripts.handleLoad),
		flushScriptsMethod.Handle(s.scripts.handleFlush),
	}
}

func codeDigest(c *codec.Codec, sha *string)    { c.Text(1, sha, digestBytes) }
func codeSource(c *codec.Codec, source *string) { c.Text(1, source, script.MaxSourceBytes) }
func codeBytes(c *codec.Codec, b *[]byte)       { c.Bytes(1, b, math.MaxInt) }

func codeFoundScript(c *codec.Codec, f *foundScript) {
	codeSource(c, &f.Source)
	c.Flag(2, &f.Exists)
	c.Flag(3, &f.IsLoaded)
}

func codeProgram(c *codec.Codec, p *program) {
	c.Text(1, &p.Key, codec.MaxName)
	codec.List(c, 2, &p.Commands, maxArgs, func(c *codec.Codec, args *[][]byte) {
		codec.List(c, 1, args, maxArgs, codeBytes)
		if len(*args) == 0 {
			c.FailMessage("command without a name")
		}
	})

	codec.Number(c, 3, &p.Rights, math.MaxUint8)
	c.Flag(4, &p.RESP3)
	c.Fixed(5, &p.Seed)
	codec.Count(c, 6, &p.TTL, math.MaxInt64)
	codec.Number(c, 7, &p.MaxValueBytes, math.MaxInt32)
	codec.Pointer(c, 8, &p.Watched, func(c *codec.Codec, m *register.Mark) {
		codec.Number(c, 1, &m.LastWrite, math.MaxUint64)
		c.Flag(2, &m.HasValue)
	})
}

func codeProgramResult(c *codec.Codec, r *programResult) {
	codec.List(c, 1, &r.Replies, maxArgs, codeBytes)
	c.Text(2, &r.Failure, math.MaxInt)
	c.Flag(3, &r.IsTemporary)
	codec.Number(c, 4, &r.Denied, math.MaxUint8)
	codec.List(c, 5, &r.Refusals, maxProgramRefusals, func(c *codec.Codec, r *refusal) {
		c.Short(1, &r.Command)
		c.Short(2, &r.Remedy)
	})
	c.Flag(6, &r.IsStale)
}
