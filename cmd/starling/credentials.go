package main

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/pflag"
	"golang.org/x/term"

	"starling/client"
)

// No flag takes a secret: every user of a machine can read the arguments of its processes.
const (
	certsEnv    = "STARLING_CERTS_DIR"
	tokenEnv    = "STARLING_TOKEN"
	userEnv     = "STARLING_USER"
	passwordEnv = "STARLING_PASSWORD"
)

// credentialFlags are the global flags that say who is asking.
type credentialFlags struct{ certsDir, tokenFile, user string }

func (c *credentialFlags) add(flags *pflag.FlagSet) {
	flags.StringVar(&c.certsDir, "certs-dir", "", "`directory` with ca.crt, and with tls.crt and tls.key to authenticate by certificate (default $"+certsEnv+")")
	flags.StringVar(&c.tokenFile, "token-file", "", "authenticate with the token in this `file` (default: the token in $"+tokenEnv+")")
	flags.StringVar(&c.user, "user", "", "authenticate as the user with this `name`, by $"+passwordEnv+" or a prompt (default $"+userEnv+")")
}

// secured reports whether any certificates or credentials were given.
func (a *app) secured() bool {
	return a.who != credentialFlags{} || cmp.Or(a.env(certsEnv), a.env(tokenEnv), a.env(userEnv)) != ""
}

// readCredentials returns options with only TLS and the credentials set. Flags come before variables.
func (a *app) readCredentials() (o client.Options, err error) {
	if dir := cmp.Or(a.who.certsDir, a.env(certsEnv)); dir != "" {
		if o.TLS, err = client.LoadTLS(dir); err != nil {
			return o, fmt.Errorf("--certs-dir must be a directory such as starling cert client writes: %w", err)
		}
	}
	switch {
	case a.who.tokenFile != "" && a.who.user != "":
		return o, errors.New("--token-file and --user are both given: use one of them")
	case strings.Contains(a.who.tokenFile, client.TokenPrefix) && !exists(a.who.tokenFile):
		return o, errors.New("--token-file takes the path of a file; a token itself goes into $" + tokenEnv)
	case a.who.tokenFile != "":
		text, err := os.ReadFile(a.who.tokenFile)
		if o.Token = strings.TrimSpace(string(text)); err == nil && (o.Token == "" || strings.ContainsAny(o.Token, " \n")) {
			err = fmt.Errorf("%s must hold one token and nothing else", a.who.tokenFile)
		}
		return o, err
	case a.who.user == "" && a.env(tokenEnv) != "":
		o.Token = strings.TrimSpace(a.env(tokenEnv))
		return o, nil
	}
	o.User, o.Password = cmp.Or(a.who.user, a.env(userEnv)), a.env(passwordEnv)
	switch {
	case o.User == "" || o.Password != "":
	case isTerminal(a.in):
		o.Password, err = a.prompt("Password of " + o.User)
	default:
		err = errors.New("--user needs a password: set $" + passwordEnv + ", because standard input is not a terminal")
	}
	return o, err
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// authenticated adds the command's certificates and credentials to some options.
func (a *app) authenticated(o client.Options) (client.Options, error) {
	if a.credentials == nil {
		given, err := a.readCredentials()
		if err != nil {
			return o, usageError{err}
		}
		a.credentials = &given
	}
	o.TLS, o.Token, o.User, o.Password = a.credentials.TLS, a.credentials.Token, a.credentials.User, a.credentials.Password
	for _, e := range o.Endpoints {
		if _, err := o.Endpoint(e); err != nil {
			return o, usageError{err}
		}
	}
	return o, nil
}

// newClient is [client.New] with the command's credentials.
func (a *app) newClient(o client.Options) (*client.Client, error) {
	o, err := a.authenticated(o)
	if err != nil {
		return nil, err
	}
	return client.New(o)
}

// prompt reads a secret from the terminal without showing it.
func (a *app) prompt(what string) (string, error) {
	// In raw mode Ctrl-C is a key and no signal, so the terminal is always restored.
	fd := int(a.in.(*os.File).Fd())
	before, err := term.MakeRaw(fd)
	if err != nil {
		return "", err
	}
	defer func() { _ = term.Restore(fd, before) }() // it fails if the terminal has gone
	secret, err := term.NewTerminal(struct {
		io.Reader
		io.Writer
	}{a.in, a.err}, "").ReadPassword(printable(what) + ": ")
	if err == io.EOF {
		err = errors.New("no password was given")
	}
	return secret, err
}

// newPassword asks twice at a terminal, and otherwise reads the first line of standard input.
func (a *app) newPassword() (string, error) {
	if !isTerminal(a.in) {
		line, err := bufio.NewReader(io.LimitReader(a.in, 1<<10)).ReadString('\n')
		if err == io.EOF {
			err = nil
		}
		return strings.TrimRight(line, "\r\n"), err
	}
	password, err := a.prompt("New password")
	if err != nil {
		return "", err
	}
	again, err := a.prompt("Once more")
	if err == nil && again != password {
		err = errors.New("the two passwords differ, so nothing was changed")
	}
	return password, err
}
