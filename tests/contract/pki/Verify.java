import java.io.ByteArrayInputStream;
import java.security.GeneralSecurityException;
import java.security.cert.*;
import java.util.*;

/** Reads lines of "SECONDS CHAIN ROOTS" (PEM in base 64). Prints for each why the whole chain is no valid path, or nothing. */
public class Verify {
    static List<Certificate> read(String text) throws CertificateException {
        var bytes = new ByteArrayInputStream(Base64.getDecoder().decode(text));
        return new ArrayList<>(CertificateFactory.getInstance("X.509").generateCertificates(bytes));
    }

    public static void main(String[] arguments) {
        for (var lines = new Scanner(System.in); lines.hasNextLine(); System.out.println()) {
            var words = lines.nextLine().split(" ");
            try {
                var anchors = new LinkedHashSet<TrustAnchor>();
                for (var root : read(words[2])) anchors.add(new TrustAnchor((X509Certificate) root, null));
                var parameters = new PKIXParameters(anchors);
                parameters.setRevocationEnabled(false);
                parameters.setDate(new Date(1000 * Long.parseLong(words[0])));
                var path = CertificateFactory.getInstance("X.509").generateCertPath(read(words[1]));
                CertPathValidator.getInstance("PKIX").validate(path, parameters);
            } catch (GeneralSecurityException | RuntimeException error) {
                System.out.print(error.toString().replace('\n', ' '));
            }
        }
    }
}
