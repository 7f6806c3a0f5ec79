package ring

import (
	"encoding/hex"
	"strings"
)

// A bucket may have a partition delimiter. The bytes of a key before the first occurrence of that
// delimiter are its partition key, and only they choose the partition.
//
// The delimiter is part of the name under which the bucket is stored. A key's placement thus never
// depends on what a node knows about the bucket, and holds for hints and backups too.

// MaxDelimiterBytes is the maximum length of a partition delimiter.
const MaxDelimiterBytes = 8

// delimiterMark precedes the delimiter in a stored name. Bucket names cannot contain it.
const delimiterMark = "!"

// WithDelimiter returns the stored name of a bucket with a partition delimiter, which may be empty.
// It appends "!" and the delimiter in hexadecimal, as in "orders~3!2f".
func WithDelimiter(stored, delimiter string) string {
	if delimiter == "" {
		return stored
	}
	return stored + delimiterMark + hex.EncodeToString([]byte(delimiter))
}

// CutDelimiter is the inverse of [WithDelimiter]. If stored has no valid delimiter, it returns
// stored and "".
func CutDelimiter(stored string) (base, delimiter string) {
	base, digits, _ := strings.Cut(stored, delimiterMark)
	if digits == "" || len(digits) > 2*MaxDelimiterBytes || strings.ToLower(digits) != digits {
		return stored, ""
	}

	var decoded [MaxDelimiterBytes]byte
	n, err := hex.Decode(decoded[:], []byte(digits))
	if err != nil {
		return stored, ""
	}
	return base, string(decoded[:n])
}

// PartitionKey returns the part of key that chooses its partition in the bucket with the given
// stored name. If isDelimited is true, all keys that start with key have the same partition key.
func PartitionKey(stored, key string) (partitionKey string, isDelimited bool) {
	_, delimiter := CutDelimiter(stored)
	if delimiter == "" {
		return key, false
	}

	partitionKey, _, isDelimited = strings.Cut(key, delimiter)
	return partitionKey, isDelimited
}

// PartitionPrefix returns the partition key of key followed by the delimiter, or all of key if it
// lacks the delimiter. Reports name a partition key in this form, because it is never empty and is
// the prefix that lists its keys. The result is empty if the delimiter is empty.
func PartitionPrefix(key, delimiter string) string {
	if i := strings.Index(key, delimiter); i >= 0 {
		return key[:i+len(delimiter)]
	}
	return key
}
