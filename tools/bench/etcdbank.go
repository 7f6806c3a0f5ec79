package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"

	"google.golang.org/protobuf/encoding/protowire"

	"starling/tools/workload"
)

// An etcdBank makes transfers in etcd, which cannot add. It reads both accounts in one transaction,
// and writes them in another if they are unchanged. A write that fails returns the current
// balances, so each further try takes one request. The field numbers come from etcdserverpb.
type etcdBank struct {
	url string
	via *http.Transport
}

func newEtcdBank(leader string) *etcdBank {
	var h2c http.Protocols
	h2c.SetUnencryptedHTTP2(true)
	return &etcdBank{leader + "/etcdserverpb.KV/Txn", &http.Transport{Protocols: &h2c, MaxConnsPerHost: 1}}
}

func bytesField(num protowire.Number, parts ...[]byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, num, protowire.BytesType), slices.Concat(parts...))
}

func numberField(num protowire.Number, n uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(nil, num, protowire.VarintType), n)
}

// fieldsOf returns the encoded values of one field of a message, without their lengths.
func fieldsOf(message []byte, want protowire.Number) (values [][]byte) {
	for len(message) > 0 {
		num, typ, n := protowire.ConsumeTag(message)
		size := protowire.ConsumeFieldValue(num, typ, message[max(n, 0):])
		if n < 0 || size < 0 {
			return nil
		}

		value := message[n : n+size]
		if typ == protowire.BytesType {
			value, _ = protowire.ConsumeBytes(value)
		}
		if message = message[n+size:]; num == want {
			values = append(values, value)
		}
	}
	return values
}

// fieldAt follows a path of fields, and returns nil if one is missing.
func fieldAt(message []byte, path ...protowire.Number) []byte {
	for _, num := range path {
		values := fieldsOf(message, num)
		if len(values) == 0 {
			return nil
		}
		message = values[0]
	}
	return message
}

// transfers returns the function that makes one transfer between the accounts of bank.
func (e *etcdBank) transfers(bank *workload.Bank) func(context.Context) error {
	const compare, success, failure, succeeded, responses = 1, 2, 3, 2, 3

	return func(ctx context.Context) error {
		from, to := bank.RandomPair()
		keys := [][]byte{[]byte(bank.Bucket + "/" + from), []byte(bank.Bucket + "/" + to)}
		reads := func(list protowire.Number) []byte {
			read := func(key []byte) []byte { return bytesField(list, bytesField(1, bytesField(1, key))) }
			return slices.Concat(read(keys[0]), read(keys[1]))
		}

		reply, err := e.send(ctx, reads(success))
		for err == nil {
			request := reads(failure)
			for i, response := range fieldsOf(reply, responses) {
				pair := fieldAt(response, 1, 2) // A missing account has revision 0 and balance 0.
				revision, _ := protowire.ConsumeVarint(fieldAt(pair, 3))
				balance, _ := strconv.Atoi(string(fieldAt(pair, 5)))

				isUnchanged := bytesField(compare, numberField(2, 2), bytesField(3, keys[i]), numberField(6, revision))
				put := bytesField(2, bytesField(1, keys[i]), bytesField(2, fmt.Append(nil, balance+2*i-1)))
				request = slices.Concat(request, isUnchanged, bytesField(success, put))
			}

			if reply, err = e.send(ctx, request); fieldAt(reply, succeeded) != nil {
				return nil
			}
		}
		return err
	}
}

// send makes a gRPC call.
func (e *etcdBank) send(ctx context.Context, message []byte) ([]byte, error) {
	frame := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, e.url, bytes.NewReader(frame))
	if err != nil {
		return nil, err
	}

	req.Header = grpcHeader()
	resp, err := e.via.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.Trailer.Get("Grpc-Status") != "0" || len(body) < grpcHeadBytes {
		return nil, fmt.Errorf("etcd rejected a transaction with %v and %v: %w", resp.Header, resp.Trailer, err)
	}
	return body[grpcHeadBytes:], nil
}
