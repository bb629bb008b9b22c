package carousel.coordination;

import java.io.ByteArrayOutputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;

/** Writes requests and reads replies in RESP2. A reply is a byte array, a Long, a List, null or a ServerException. */
final class Resp {
    static final int REPLY_BYTES_MAX = 64 << 20;
    private static final int LINE_BYTES_MAX = 64 << 10;
    private static final int DEPTH_MAX = 16;
    /** What each element counts towards the size of a reply, besides its bytes. */
    private static final int ELEMENT_BYTES = 32;

    private final InputStream input;
    private long bytesLeft;

    Resp(InputStream input) {
        this.input = input;
    }

    static byte[] bytesOf(Object argument) {
        if (argument instanceof byte[]) {
            return (byte[]) argument;
        }
        if (argument instanceof CharSequence || argument instanceof Number) {
            return argument.toString().getBytes(StandardCharsets.UTF_8);
        }
        String kind = argument == null ? "null" : argument.getClass().getName();
        throw new IllegalArgumentException("an argument must be a string, a byte array or a number, not " + kind);
    }

    static byte[] encode(List<?> command) {
        ByteArrayOutputStream out = new ByteArrayOutputStream();
        out.writeBytes(bytesOf("*" + command.size() + "\r\n"));
        for (Object argument : command) {
            byte[] bytes = bytesOf(argument);
            out.writeBytes(bytesOf("$" + bytes.length + "\r\n"));
            out.writeBytes(bytes);
            out.write('\r');
            out.write('\n');
        }
        return out.toByteArray();
    }

    Object read() throws IOException {
        bytesLeft = REPLY_BYTES_MAX;
        return readValue(0);
    }

    private Object readValue(int depth) throws IOException {
        spend(ELEMENT_BYTES);
        int kind = readByte();
        switch (kind) {
            case '+':
                return readLine();
            case '-':
                return new ServerException(new String(readLine(), StandardCharsets.UTF_8));
            case ':':
                return readNumber();
            case '$':
                return readString();
            case '*':
                return readArray(depth);
            default:
                throw malformed(String.format("it starts with the byte 0x%02x; check the port and TLS", kind));
        }
    }

    private byte[] readString() throws IOException {
        int length = readLength();
        if (length < 0) {
            return null;
        }
        spend(length);
        byte[] bytes = input.readNBytes(length);
        if (readByte() != '\r' || readByte() != '\n') {
            throw malformed("a string is longer than it says");
        }
        return bytes;
    }

    private List<Object> readArray(int depth) throws IOException {
        if (depth == DEPTH_MAX) {
            throw malformed("it has more than " + DEPTH_MAX + " levels of arrays");
        }
        int length = readLength();
        if (length < 0) {
            return null;
        }
        List<Object> elements = new ArrayList<>();
        while (elements.size() < length) {
            elements.add(readValue(depth + 1));
        }
        return elements;
    }

    private int readLength() throws IOException {
        long length = readNumber();
        if (length < -1) {
            throw malformed("a length is negative");
        }
        if (length > bytesLeft) {
            throw tooLarge();
        }
        return (int) length;
    }

    private long readNumber() throws IOException {
        try {
            return Long.parseLong(new String(readLine(), StandardCharsets.US_ASCII));
        } catch (NumberFormatException error) {
            // Its message would show the line, which may be an echo of the password.
            throw malformed("a number has other characters than digits");
        }
    }

    private byte[] readLine() throws IOException {
        ByteArrayOutputStream line = new ByteArrayOutputStream();
        for (int next = readByte(); next != '\r'; next = readByte()) {
            if (line.size() == LINE_BYTES_MAX) {
                throw malformed("a line has more than " + LINE_BYTES_MAX + " bytes");
            }
            line.write(next);
        }
        if (readByte() != '\n') {
            throw malformed("a line does not end with CR LF");
        }
        spend(line.size());
        return line.toByteArray();
    }

    private int readByte() throws IOException {
        int next = input.read();
        if (next < 0) {
            throw new EOFException("the server has closed the connection");
        }
        return next;
    }

    private void spend(int bytes) {
        bytesLeft -= bytes;
        if (bytesLeft < 0) {
            throw tooLarge();
        }
    }

    private static BadReplyException tooLarge() {
        return new BadReplyException("the server's reply is larger than " + (REPLY_BYTES_MAX >> 20) + " MiB", null);
    }

    static BadReplyException malformed(String why) {
        return new BadReplyException("the server's reply is malformed: " + why, null);
    }
}
