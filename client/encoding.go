package client

import (
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"fmt"
	"time"
)

var encodingOptions = jsonv2.JoinOptions(
	json.DefaultOptionsV1(),
	jsonv2.WithMarshalers(jsonv2.MarshalToFunc(encodeTime)),
)

// EncodeJSON returns the JSON text of a value, as the client encodes it in edits, conditions and
// bounds. Use it for the documents that you put, so that queries find them.
//
// It is like [json.Marshal], but encodes each [time.Time] as a [Time]: in UTC, and truncated to
// exactly three decimals. Such strings sort in the order of their times. A type with its own
// MarshalJSON method, such as a struct that embeds a time.Time, keeps its own encoding. The error
// wraps [ErrInvalid].
func EncodeJSON(value any) ([]byte, error) { return encodeJSON("the value", value) }

// encodeJSON implements [EncodeJSON]. name says where the caller has passed the value.
func encodeJSON(name string, value any) ([]byte, error) {
	text, err := jsonv2.Marshal(value, encodingOptions)
	if err != nil {
		return nil, fmt.Errorf("%w: encode %s: %w", ErrInvalid, name, err)
	}
	return text, nil
}

func encodeTime(e *jsontext.Encoder, t time.Time) error {
	if year := t.UTC().Year(); year < 0 || year > 9999 {
		return fmt.Errorf("the year is %d; must be 0 to 9999", year)
	}
	return e.WriteToken(jsontext.String(Time{t}.String()))
}
